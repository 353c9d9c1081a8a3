//! A drain that outlasts restarts, in a file in the folder of the node.

use astromesh_core::storage::{NodeFolder, StateFile, Stored};
use astromesh_mesh::events::unix_seconds;
use astromesh_mesh::{NodeContext, Phase};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub(crate) const FILE: &str = "drain.json";

/// The drain in the folder of this node, if there is one.
pub(crate) struct StoredDrain {
    drain: Mutex<Option<Drain>>,
    file: StateFile<Drain>,
}

/// What the file has.
#[derive(Clone, Debug, Deserialize, Serialize)]
struct Drain {
    reason: String,
    /// In Unix seconds.
    since: u64,
}

impl Drain {
    fn now(reason: &str) -> Self {
        Self {
            reason: reason.to_owned(),
            since: unix_seconds() as u64,
        }
    }
}

impl StoredDrain {
    /// Reads the file. A damaged one still keeps requests away.
    pub(crate) fn open(folder: &NodeFolder) -> Self {
        let (file, stored) = folder.state_file(FILE, "its drain");
        let drain = match stored {
            Stored::Missing => None,
            Stored::Whole(drain) => Some(drain),
            Stored::Damaged => {
                let drain = Drain::now(&format!("its {FILE} cannot be read"));
                file.set(&drain);
                Some(drain)
            }
        };
        let drain = Mutex::new(drain);
        Self { drain, file }
    }

    pub(crate) fn exists(&self) -> bool {
        self.drain.lock().is_some()
    }

    /// Drains the node if its folder says so, and returns whether it does.
    pub(crate) fn resume(&self, context: &NodeContext) -> bool {
        let (Some(mesh), Some(drain)) = (&context.mesh, self.drain.lock().clone()) else {
            return false;
        };
        // Somebody may have written a reason that is not valid into the file.
        drop(
            mesh.drain_since(&drain.reason, drain.since)
                .or_else(|_| mesh.drain_since("", drain.since)),
        );
        context.lifecycle.enter(Phase::Draining);
        log::warn!("this node stays drained, and gets no requests until astromeshctl mesh undrain");
        true
    }

    /// Stores a drain that begins now.
    ///
    /// # Errors
    /// Says why a restart may end it.
    pub(crate) async fn write(&self, reason: &str) -> Result<(), String> {
        self.change(Some(Drain::now(reason)));
        self.file.flush().await
    }

    /// Removes the drain from the folder, if there is one.
    ///
    /// # Errors
    /// Says why it is still there.
    pub(crate) async fn remove(&self) -> Result<(), String> {
        if !self.exists() {
            return Ok(());
        }
        let earlier = self.change(None);
        let removed = self.file.flush().await;
        if removed.is_err() {
            // The error says that the node stays drained, so the background retry must not remove the file.
            self.change(earlier);
        }
        removed
    }

    /// Returns the earlier drain.
    fn change(&self, new: Option<Drain>) -> Option<Drain> {
        let mut drain = self.drain.lock();
        match &new {
            Some(new) => self.file.set(new),
            None => self.file.remove(),
        }
        std::mem::replace(&mut drain, new)
    }
}
