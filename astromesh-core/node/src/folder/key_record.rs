//! The folder of a node belongs to its key.
//!
//! A node that has lost its key would serve its stored sessions to everybody, so it does not start. And a node that has left its mesh would
//! copy the data of that mesh into the next one, so another key then sets the data aside. Without a leave, another key is a rotation.

use crate::administration::stored_drain;
use astromesh_copies::MODEL_HISTORY_FILE;
use astromesh_core::config::error::ConfigError;
use astromesh_core::config::settings::{MeshKey, PlainNodes, Settings};
use astromesh_core::storage::{NodeFolder, Stored};
use astromesh_mesh::{FORMER_MEMBERS_FILE, FormerMesh};
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The log target of the start.
const LOG: &str = "astromeshd::daemon";

/// It is there while the node requires a key. A damaged one counts too.
const FILE: &str = "key.json";

const DATA: &str = "which key it had";

/// These files are about the machine, whatever mesh it is in.
const KEPT: [&str; 3] = [FILE, stored_drain::FILE, MODEL_HISTORY_FILE];

/// The key at the last start. It has no secret.
#[derive(Debug, Deserialize, Serialize)]
struct KeyRecord {
    /// The path of its file, or the name of its variable.
    source: String,
    ids: Vec<String>,
}

impl KeyRecord {
    fn of(key: &MeshKey) -> Self {
        Self {
            source: key.source.clone(),
            ids: key.keys.ids().map(|id| id.to_string()).collect(),
        }
    }
}

/// Makes the folder belong to the present key.
///
/// # Errors
/// If the node had a key and has none, or if the data of a former mesh cannot be set aside.
pub(super) fn claim(settings: &Settings, folder: &NodeFolder) -> Result<(), ConfigError> {
    let Some(path) = folder.path() else {
        return Ok(());
    };
    let (file, last) = folder.state_file::<KeyRecord>(FILE, DATA);
    let had_key = !last.is_missing();
    match &settings.key {
        Some(key) => {
            if let Some(former) = FormerMesh::read(folder)
                && !former.has_key(Some(&key.keys))
                && has_changed(&last, &KeyRecord::of(key), &former)
            {
                set_aside(folder, path)?;
            }
        }
        None if had_key && settings.api.plain != PlainNodes::Accepted => {
            return Err(lost_key(settings, path, last.ok()));
        }
        None => {}
    }
    // Without the lock, this may be a second process beside the node whose folder it is.
    match required(settings) {
        Some(record) => folder.when_locked(move || file.set(&record)),
        None if had_key => folder.when_locked(move || file.remove()),
        None => {}
    }
    Ok(())
}

/// Records the key of the node whose folder this is, even while that node runs.
pub(super) fn record(settings: &Settings, folder: &NodeFolder) {
    if let Some(record) = required(settings) {
        folder.state_file(FILE, DATA).0.set(&record);
    }
}

fn required(settings: &Settings) -> Option<KeyRecord> {
    let key = settings.key.as_ref().filter(|_| settings.requires_key());
    key.map(KeyRecord::of)
}

/// Whether the key is new for this folder. Release 0.2.0 kept no record, and may have used the folder with another key since it left.
fn has_changed(last: &Stored<KeyRecord>, present: &KeyRecord, former: &FormerMesh) -> bool {
    match last {
        Stored::Whole(last) => !present.ids.iter().any(|id| last.ids.contains(id)),
        Stored::Damaged => true,
        Stored::Missing => former.has_key(None),
    }
}

fn set_aside(folder: &NodeFolder, path: &Path) -> Result<(), ConfigError> {
    let aside = folder.set_aside(&KEPT, FORMER_MEMBERS_FILE).map_err(|error| {
        let reason = format!(
            "this node has another key now, and cannot set aside the data of the mesh that it has left: {error}. Stop any other node with this folder, or move the folder yourself"
        );
        ConfigError::new(path.display(), reason)
    })?;
    log::warn!(
        target: LOG,
        "the sessions, batches, usage and revoked clients of the mesh that this machine has left are now in {}: delete that folder if you do not need them",
        aside.display()
    );
    Ok(())
}

fn lost_key(settings: &Settings, path: &Path, last: Option<KeyRecord>) -> ConfigError {
    let source = last.map_or_else(String::new, |last| format!(" in {}", last.source));
    let note = settings.hidden_file_note.as_ref();
    let note = note.map_or_else(String::new, |note| format!(" ({note})"));
    let reason = format!(
        "this node had a key{source}, and has none now{note}. Choose one:\n  \
         ASTROMESH_KEY (spec.api.key_file)  the node has its key again\n  \
         ASTROMESH_PLAIN=accepted, once     everybody who reaches the node can use it, and read its stored sessions\n  \
         ASTROMESH_NODE_NAME                with another name, this is a second node with a folder of its own"
    );
    ConfigError::new(path.display(), reason)
}
