//! A drain that outlasts restarts, in a file in the folder of the node.

use astromesh_core::config::settings::Settings;
use astromesh_core::text::text_file;
use astromesh_mesh::events::unix_seconds;
use astromesh_mesh::{NodeContext, OwnFolder, Phase};
use maia::store::Disk;
use serde::{Deserialize, Serialize};

const FILE: &str = "drain.json";

/// What the file has.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(crate) struct StoredDrain {
    reason: String,
    /// In Unix seconds.
    since: u64,
}

impl StoredDrain {
    /// The drain in the folder, if there is one. A damaged file still keeps requests away.
    pub(crate) fn read(settings: &Settings) -> Option<Self> {
        let file = OwnFolder::node_file(settings, FILE).filter(|file| file.exists())?;
        let stored = text_file::read(&file)
            .ok()
            .and_then(|text| serde_json::from_str(&text).ok());
        Some(stored.unwrap_or_else(|| Self {
            reason: format!("its {FILE} cannot be read"),
            since: unix_seconds() as u64,
        }))
    }

    /// Drains the node if its folder says so, and returns whether it does.
    pub(crate) fn resume(context: &NodeContext) -> bool {
        let (Some(mesh), Some(drain)) = (&context.mesh, Self::read(&context.settings)) else {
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
    /// Says why it will end with a restart.
    pub(crate) fn write(settings: &Settings, reason: &str) -> Result<(), String> {
        let file = OwnFolder::node_file(settings, FILE).ok_or("it has no folder")?;
        let drain = Self {
            reason: reason.to_owned(),
            since: unix_seconds() as u64,
        };
        let text = serde_json::to_string(&drain).expect("text and numbers always make JSON");
        text_file::replace(&file, &text)
            .map_err(|error| format!("cannot write {}: {error}", file.display()))
    }

    /// Removes the drain from the folder, if there is one.
    ///
    /// # Errors
    /// Says why it is still there.
    pub(crate) fn remove(settings: &Settings) -> Result<(), String> {
        let Some(file) = OwnFolder::node_file(settings, FILE).filter(|file| file.exists()) else {
            return Ok(());
        };
        let disk = Disk::default();
        let removed = disk.remove(&file).and_then(|_| disk.sync_folder_of(&file));
        removed.map_err(|error| format!("cannot remove {}: {error}", file.display()))
    }
}
