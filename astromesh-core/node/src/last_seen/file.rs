//! Where the file is, and what it contains now.

use super::format::Stored;
use astromesh_core::config::settings::Settings;
use astromesh_core::text::text_file;
use astromesh_mesh::OwnFolder;
use std::path::PathBuf;
use tokio::sync::Mutex;

const FILE: &str = "last_seen.json";

/// The file in the folder of the node.
pub(crate) struct LastSeen {
    /// `None` if the node has no folder.
    pub(super) path: Option<PathBuf>,
    pub(super) state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) written: Stored,
    /// The version of the members' lists in `written`, and the hour. Thousands of names are
    /// compared only if one of the two has changed.
    pub(super) source: Option<(u64, u64)>,
    pub(super) is_failing: bool,
}

impl LastSeen {
    pub(crate) fn open(settings: &Settings) -> Self {
        let path = OwnFolder::node_file(settings, FILE);
        let text = path.as_deref().and_then(|path| text_file::read(path).ok());
        let written = text.and_then(|text| serde_json::from_str(&text).ok());
        let state = State {
            written: written.unwrap_or_default(),
            ..State::default()
        };
        Self {
            path,
            state: Mutex::new(state),
        }
    }
}
