//! The files that settings and secrets are read from, and whether they have changed since.

use crate::config::error::ConfigError;
use crate::text::text_file;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The hash of a file's content, or why it cannot be read.
type Content = Result<Vec<u8>, io::ErrorKind>;

/// The files that have been read. Clones share them.
#[derive(Clone, Default)]
pub(super) struct SourceFiles(Arc<Mutex<Contents>>);

#[derive(Default)]
struct Contents {
    last: BTreeMap<PathBuf, Content>,
    /// Whether one has changed since the last call of [`SourceFiles::have_changed`]. Any reader may be the first to notice that.
    have_changed: bool,
}

/// Without the hashes, because some are of secrets.
impl fmt::Debug for SourceFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SourceFiles")
    }
}

impl SourceFiles {
    /// Reads a text file, and remembers it.
    pub(super) fn read(&self, path: &Path) -> Result<String, ConfigError> {
        let bytes = fs::read(path);
        self.0.lock().record(path.to_owned(), content(&bytes));
        text_file::text(path, bytes)
    }

    /// Whether one of the files has changed since the last call, or since it was first read. Links are followed: Kubernetes
    /// replaces a whole folder by one.
    pub(super) fn have_changed(&self) -> bool {
        let paths: Vec<PathBuf> = self.0.lock().last.keys().cloned().collect();
        for path in paths {
            // It may be on a slow network drive.
            let now = content(&fs::read(&path));
            self.0.lock().record(path, now);
        }
        std::mem::take(&mut self.0.lock().have_changed)
    }
}

impl Contents {
    fn record(&mut self, path: PathBuf, now: Content) {
        self.have_changed |= self.last.get(&path).is_some_and(|before| *before != now);
        self.last.insert(path, now);
    }
}

fn content(read: &io::Result<Vec<u8>>) -> Content {
    match read {
        Ok(bytes) => Ok(digest(&SHA256, bytes).as_ref().to_vec()),
        Err(error) => Err(error.kind()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_seen_once_also_if_the_file_was_missing() {
        let folder = tempfile::tempdir().expect("a folder");
        let (path, files) = (folder.path().join("key"), SourceFiles::default());
        assert!(files.read(&path).is_err());
        assert!(!files.have_changed());
        for text in ["one", "two"] {
            fs::write(&path, text).expect("it can be written");
            assert!(files.have_changed() && !files.have_changed(), "{text}");
        }
        assert_eq!(files.read(&path).expect("it is text"), "two");
        fs::write(&path, "two").expect("it can be written");
        assert!(!files.have_changed(), "the content counts");
        fs::remove_file(&path).expect("it exists");
        assert!(files.have_changed() && !files.have_changed());
    }
}
