//! Who may use the folder of the system service.

use super::own_folder::service_folder;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

/// The end of an error about a missing key. It is empty unless this machine has a service whose folder this user may not read.
pub fn sudo_advice() -> &'static str {
    match fs::read_dir(service_folder()).map_err(|error| error.kind()) {
        Err(ErrorKind::PermissionDenied) if cfg!(windows) => {
            "; for the service of this machine, run this command as an administrator"
        }
        Err(ErrorKind::PermissionDenied) => {
            "; for the service of this machine, run this command with sudo"
        }
        _ => "",
    }
}

/// Has systemd give all files in `folder` to the service at its next start, also those that root has written. It does so if the folder
/// has another owner or group than the service. Another owner would lock a running service out.
#[cfg(target_os = "linux")]
pub fn return_files_to_service(folder: &Path) {
    // It fails for users other than root, who cannot leave files there either.
    drop(std::os::unix::fs::chown(folder, None, Some(0)));
}

/// On this system, the service can read the files of administrators.
#[cfg(not(target_os = "linux"))]
pub fn return_files_to_service(_: &Path) {}
