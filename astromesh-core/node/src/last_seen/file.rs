//! The file, and what it contains now.

use super::format::Stored;
use astromesh_core::storage::{NodeFolder, StateFile};
use parking_lot::Mutex;

const FILE: &str = "last_seen.json";

/// The file in the folder of the node.
pub(crate) struct LastSeen {
    pub(super) file: StateFile<Stored>,
    pub(super) state: Mutex<State>,
}

pub(super) struct State {
    pub(super) written: Stored,
    /// The version of the members' lists in `written`, and the hour. Thousands of names are
    /// compared only if one of the two has changed.
    pub(super) source: Option<(u64, u64)>,
}

impl LastSeen {
    pub(crate) fn open(folder: &NodeFolder) -> Self {
        let (file, stored) = folder.state_file(FILE, "the missing members and models");
        let state = Mutex::new(State {
            written: stored.ok().unwrap_or_default(),
            source: None,
        });
        Self { file, state }
    }
}
