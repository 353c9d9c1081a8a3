//! The lasting identity of this machine.

use astromesh_core::storage::{NodeFolder, State, StateFile};
use maia::key::Key;
use parking_lot::Mutex;

const FILE: &str = "machine.key";

/// The own key of the machine, by which other nodes can call exactly this one. Without a folder, it is new at each start.
#[derive(Debug)]
pub struct MachineKey {
    key: Mutex<StoredKey>,
    file: StateFile<StoredKey>,
}

#[derive(Debug)]
struct StoredKey(Key);

impl State for StoredKey {
    fn parse(text: &str) -> Result<Self, String> {
        let key = text.trim().parse().map_err(|_| "it has no key")?;
        Ok(Self(key))
    }

    fn to_text(&self) -> String {
        self.0.expose()
    }
}

impl MachineKey {
    pub(crate) fn open(folder: &NodeFolder) -> Self {
        let (file, stored) = folder.state_file(FILE, "the identity of this machine");
        let key = stored.ok().unwrap_or_else(|| StoredKey(Key::generate()));
        file.set(&key);
        let key = Mutex::new(key);
        Self { key, file }
    }

    /// Returns the present key.
    pub fn get(&self) -> Key {
        self.key.lock().0.clone()
    }

    /// Gives the machine another key, and returns it.
    pub fn replace(&self) -> Key {
        let mut key = self.key.lock();
        key.0 = Key::generate();
        self.file.set(&key);
        key.0.clone()
    }
}
