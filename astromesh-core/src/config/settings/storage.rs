//! Whether the node can store data in its folder, and how much.

use super::Settings;
use super::own_folder::node_folder;
use std::fs;
use std::io;
use std::path::Path;

/// What a node without a folder cannot do.
const WITHOUT_FOLDER: &str =
    "it rejects batches and background requests, and keeps sessions only in memory";

impl Settings {
    /// Says why the node cannot write to its folder, what it lacks because of that, and what to mount. `None` if it can write there, or
    /// if its environment names no folder. Makes the folder if it is missing.
    pub fn folder_problem(&self) -> Option<String> {
        let folder = self.environment.own_file()?.parent()?;
        let error = self.try_to_write(folder).err()?;
        let (variable, place) = match self.environment.get("STATE_DIRECTORY") {
            Some(_) => ("STATE_DIRECTORY", folder),
            None => ("HOME", folder.parent().unwrap_or(folder)),
        };
        let (folder, place) = (folder.display(), place.display());
        Some(format!(
            "this node cannot write to its folder {folder}: {error}; {WITHOUT_FOLDER}. Mount a volume at {place} to which its user may write, or set {variable} to such a folder, and restart it"
        ))
    }

    fn try_to_write(&self, folder: &Path) -> io::Result<()> {
        // The folder may be from a time when the volume was writable.
        let probe = node_folder(folder, &self.node_name)?.join("probe");
        fs::write(&probe, "")?;
        // Another thread may have removed it.
        drop(fs::remove_file(probe));
        Ok(())
    }

    /// The free space on the file system of the node's folder. `None` if the system does not tell it.
    pub fn free_disk_bytes(&self) -> Option<u64> {
        free_bytes(self.environment.own_file()?.parent()?)
    }
}

#[cfg(unix)]
fn free_bytes(folder: &Path) -> Option<u64> {
    let system = rustix::fs::statvfs(folder).ok()?;
    // File systems without a size, such as some of FUSE, report no blocks at all.
    (system.f_blocks > 0).then(|| system.f_bavail.saturating_mul(system.f_frsize))
}

#[cfg(not(unix))]
fn free_bytes(_: &Path) -> Option<u64> {
    None
}
