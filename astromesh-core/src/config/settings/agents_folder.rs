//! Where a node has its agent files.

use super::layers::{Environment, Origin};
use crate::config::agent::FILE_SUFFIX;
use std::collections::BTreeSet;
use std::fs;
use std::path::{self, Path, PathBuf};

impl Environment {
    /// The folder `agents` beside the configuration file. Without a file, it is beside the last one of those to look for. People who use a
    /// package have their agents beside its file, unless they had agents before the package and have not made that folder.
    pub(super) fn agents_dir(&self, origin: &Origin) -> Option<PathBuf> {
        let file = match origin {
            Origin::File(path) if self.own_file() == Some(path.as_path()) => {
                let of_package = self.search.iter().find(|path| path.exists());
                let is_used = |file: &&PathBuf| {
                    file.with_file_name("agents").exists()
                        || agent_files(&path.with_file_name("agents")).is_empty()
                };
                of_package.filter(is_used).unwrap_or(path)
            }
            Origin::File(path) => path,
            Origin::BuiltIn(_) => self.search.last()?,
        };
        let dir = file.with_file_name("agents");
        Some(path::absolute(&dir).unwrap_or(dir))
    }
}

/// The names of the agent files in a folder.
pub(super) fn agent_files(folder: &Path) -> BTreeSet<String> {
    let files = fs::read_dir(folder).into_iter().flatten().flatten();
    let names = files.map(|file| file.file_name().to_string_lossy().into_owned());
    names.filter(|name| name.ends_with(FILE_SUFFIX)).collect()
}
