//! What the users of a machine may know about its service. They cannot read the folder of the service, so this file is beside it.

use crate::text::text_file;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Says that `service install` has moved a node out of a home folder. It contains no secret.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct ServiceRecord {
    /// The folder that the node had before.
    pub moved_from: PathBuf,
    /// The name of the node.
    pub node: String,
    /// The address on which the service listens. `None` if it has no mesh, or was removed.
    pub address: Option<SocketAddr>,
}

impl ServiceRecord {
    /// Reads the record of the service with this folder. `None` if there is none, or if the folder was deleted.
    pub fn read(service_folder: &Path) -> Option<Self> {
        // With the unit of 0.1.9 or earlier, it is a link into a folder that only root can open.
        fs::symlink_metadata(service_folder).ok()?;
        serde_json::from_slice(&fs::read(Self::file(service_folder)).ok()?).ok()
    }

    /// Replaces the record of the service with this folder.
    ///
    /// # Errors
    /// If its [`file`](Self::file) cannot be written.
    pub fn write(&self, service_folder: &Path) -> io::Result<()> {
        let file = Self::file(service_folder);
        text_file::replace(&file, &serde_json::to_string(self)?)?;
        #[cfg(unix)]
        fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o644))?;
        Ok(())
    }

    /// Where the record of the service with this folder is.
    pub fn file(service_folder: &Path) -> PathBuf {
        service_folder.with_extension("json")
    }
}
