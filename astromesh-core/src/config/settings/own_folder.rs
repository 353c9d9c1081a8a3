//! The folder in which a node keeps the mesh that it belongs to. `--invite` and `--join` write it, and each way to start the node finds it:
//! by hand, with `sudo`, as a service, with or without a home folder.

use crate::config::config_file::ConfigFile;
use crate::text::text_file;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

/// The name of the configuration in the folder.
const FILE: &str = "runtime.yaml";

/// The configuration of the Debian package.
const OF_PACKAGE: &str = include_str!("../../../../recipes/package/runtime.yaml");

/// The home folders of Windows' accounts for services. No person uses them.
const SERVICES: [&str; 3] = ["LocalService", "NetworkService", "systemprofile"];

/// The configuration file of this node in its own folder. `state` is the folder that systemd gives a service.
pub(super) fn file(state: Option<&Path>) -> Option<PathBuf> {
    if let Some(folder) = state {
        return Some(folder.join(FILE));
    }
    let variable = if cfg!(windows) { "USERPROFILE" } else { "HOME" };
    let is_of_person = |home: &PathBuf| {
        let is_of_service = SERVICES.iter().any(|name| home.ends_with(name));
        !is_of_service && !home.as_os_str().is_empty()
    };
    let in_home = |home: PathBuf| home.join(".astromesh").join(FILE);
    let home = env::var_os(variable).map(PathBuf::from);
    let of_person = home.filter(is_of_person).map(in_home);
    if of_person.as_ref().is_some_and(|file| file.exists()) {
        return of_person;
    }
    // Only administrators and the service itself can see this file.
    let of_service = Some(service_folder().join(FILE)).filter(|file| file.exists());
    let recorded = || {
        let file = fs::read_to_string(record()).ok()?;
        Some(PathBuf::from(file.trim())).filter(|file| file.exists())
    };
    // Without the variable, the system's list of users has the home folder.
    let listed = || env::home_dir().map(in_home);
    of_service.or(of_person).or_else(recorded).or_else(listed)
}

/// The folder of this machine for our services.
fn machine_folder() -> PathBuf {
    let folder = match cfg!(windows) {
        true => env::var_os("ProgramData").map_or_else(|| r"C:\ProgramData".into(), PathBuf::from),
        false => PathBuf::from("/var/lib"),
    };
    folder.join("astromesh")
}

/// The folder in which the service that `astromeshctl service install` makes keeps its mesh.
pub fn service_folder() -> PathBuf {
    match cfg!(windows) {
        true => machine_folder().join("node"),
        // systemd gives it this one.
        false => machine_folder(),
    }
}

/// The file that says where the node of this machine has its folder, for services, which have no home folder.
fn record() -> PathBuf {
    machine_folder().join("own-file")
}

/// Has services of this machine find the configuration `file`.
///
/// # Errors
/// If this user may not write for the whole machine. Then the node starts only for this user.
pub fn record_for_services(file: &Path) -> io::Result<()> {
    fs::create_dir_all(machine_folder())?;
    text_file::replace(&record(), &file.to_string_lossy())
}

/// Whether a configuration has the same settings as the file in the Debian package. Its comments may differ.
pub fn is_of_package(text: &str) -> bool {
    let read = |text: &str| ConfigFile::new(FILE, text, "RuntimeConfig").ok();
    match (read(text), read(OF_PACKAGE)) {
        (Some(file), Some(of_package)) => file.changed_keys(&of_package).is_empty(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unchanged_file_is_that_of_the_package() {
        assert!(is_of_package(OF_PACKAGE));
        let without_comments: String = OF_PACKAGE
            .lines()
            .filter(|line| !line.trim_start().starts_with('#'))
            .map(|line| format!("{line}\r\n"))
            .collect();
        assert!(is_of_package(&without_comments));
        assert!(!is_of_package(&OF_PACKAGE.replace("127.0.0.1", "0.0.0.0")));
        let with_key = OF_PACKAGE.replace("# key_file", "key_file");
        assert!(!is_of_package(&with_key) && !is_of_package(""));
    }
}
