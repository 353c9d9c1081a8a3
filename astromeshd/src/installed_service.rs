//! What a command in a terminal knows of the system service. While the service runs, `--invite` and `--join` are meant for it: a
//! second node would report a mesh that the machine does not have after its next start.

use astromesh_core::config::settings::{
    Environment, Flags, LocalApi, ServiceRecord, return_files_to_service, service_folder,
};
use std::net::SocketAddr;

/// Whether a person has started this program, and not the service manager.
fn is_command(environment: &Environment) -> bool {
    environment.get("STATE_DIRECTORY").is_none()
}

/// The address of the service, as far as this user can know it. `None` if there is no service, or the command describes another node.
pub(crate) fn address(flags: &Flags, environment: &Environment) -> Option<SocketAddr> {
    let has_port = flags.port.is_some() || environment.get("ASTROMESH_PORT").is_some();
    if !is_command(environment) || has_port {
        return None;
    }
    let local = LocalApi::load(flags, environment).ok()?;
    let record = ServiceRecord::read(&service_folder()).filter(|it| it.address.is_some());
    if record.is_none() && !is_enabled_in_systemd() {
        return None;
    }
    if let Some(file) = &local.configured_by {
        if file.starts_with(service_folder()) {
            return Some(local.address);
        }
        // A shared home folder keeps the file of the node that has moved. With another port, the file is that of a second node.
        let record = record.filter(|it| file.starts_with(&it.moved_from))?;
        return record
            .address
            .filter(|it| it.port() == local.address.port());
    }
    record.map_or(Some(local.address), |it| it.address)
}

/// A unit that the owner has written may have the same name, and run this very command. It has no folder that is closed to others.
#[cfg(unix)]
fn is_enabled_in_systemd() -> bool {
    use std::os::unix::fs::MetadataExt;
    let link =
        std::path::Path::new("/etc/systemd/system/multi-user.target.wants/astromeshd.service");
    link.is_symlink()
        && service_folder()
            .metadata()
            .is_ok_and(|it| it.mode() & 0o777 == 0o700)
}

#[cfg(not(unix))]
fn is_enabled_in_systemd() -> bool {
    false
}

/// Keeps the files that root's node writes into the folder of the service readable for the service.
pub(crate) fn keep_folder_readable(environment: &Environment) {
    if is_command(environment) && environment.has_service_folder() {
        return_files_to_service(&service_folder());
    }
}
