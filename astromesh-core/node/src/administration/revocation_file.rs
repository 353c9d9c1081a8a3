//! The file in which a node keeps the revocations of its mesh.

use astromesh_core::api::Revocations;
use astromesh_core::config::settings::Settings;
use astromesh_core::http::chain;
use astromesh_core::text::text_file;
use astromesh_mesh::OwnFolder;
use parking_lot::Mutex;
use std::fs;
use std::path::PathBuf;
use tokio::task::spawn_blocking;

/// The file of this node.
pub(crate) struct RevocationFile {
    /// `None` if the node has no folder.
    path: Option<PathBuf>,
    /// The hash of what the file has. It is held while the file is written.
    stored: tokio::sync::Mutex<String>,
    /// Why the file could not be read at the start, or the last revocations are not in it.
    warning: Mutex<Option<String>>,
}

impl RevocationFile {
    /// Opens the file, and returns what it has. A damaged one is kept under another name.
    pub(super) fn open(settings: &Settings) -> (Self, Revocations) {
        let path = settings
            .requires_key()
            .then(|| OwnFolder::node_file(settings, Revocations::FILE))
            .flatten();
        let (mut revocations, mut warning) = (Revocations::default(), None);
        if let Some(path) = path.as_ref().filter(|path| path.exists()) {
            let text = text_file::read(path).map_err(|error| chain(&error));
            match text
                .and_then(|text| serde_json::from_str(&text).map_err(|error| error.to_string()))
            {
                Ok(stored) => revocations = stored,
                Err(error) => {
                    let kept = path.with_extension("damaged");
                    drop(fs::rename(path, &kept));
                    let text = format!(
                        "cannot read the revoked clients: {error}; the file is now {}: check with astromeshctl key revoked that this node has learned them from a member",
                        kept.display()
                    );
                    log::warn!("{text}");
                    warning = Some(text);
                }
            }
        }
        let file = Self {
            path,
            stored: tokio::sync::Mutex::new(revocations.hash()),
            warning: Mutex::new(warning),
        };
        (file, revocations)
    }

    /// Writes the revocations that `present` returns, unless the file has them.
    ///
    /// # Errors
    /// Says why they are only in memory.
    pub(super) async fn store(&self, present: impl FnOnce() -> Revocations) -> Result<(), String> {
        // They are read under the lock, so that an earlier list cannot replace a later one.
        let mut stored = self.stored.lock().await;
        let revocations = present();
        let hash = revocations.hash();
        if hash == *stored {
            return Ok(());
        }
        let path = self.path.clone().ok_or("it has no folder")?;
        let text = serde_json::to_string(&revocations).expect("text and numbers always make JSON");
        let written = spawn_blocking(move || {
            text_file::replace(&path, &text)
                .map_err(|error| format!("cannot write {}: {error}", path.display()))
        });
        let written = written.await.unwrap_or_else(|error| Err(error.to_string()));
        *self.warning.lock() = written
            .as_ref()
            .err()
            .map(|error| format!("the revoked clients are only in memory: {error}"));
        written.map(|()| *stored = hash)
    }

    /// What operators should know of the file.
    pub(crate) fn warning(&self) -> Option<String> {
        self.warning.lock().clone()
    }
}
