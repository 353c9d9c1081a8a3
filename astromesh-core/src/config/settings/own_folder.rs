//! The folder in which a node keeps the mesh that it belongs to. `--invite` and `--join` write it, and each way to start the node finds it:
//! by hand, with `sudo`, as a service, with or without a home folder.

use crate::config::config_file::ConfigFile;
use crate::text::text_file;
use maia::Name;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::env;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The name of the configuration in the folder.
const FILE: &str = "runtime.yaml";

/// The file in a [`node_folder`] with which `service install` asks the node to shut down. The node confirms that by deleting it. Unlike a
/// signal, it reaches exactly the process that uses the folder, and does so on each system.
pub const STOP_REQUEST: &str = "stop-request";

/// The configuration of the Debian package.
const OF_PACKAGE: &str = include_str!("../../../../recipes/package/runtime.yaml");

/// The characters of a node's name that are not in the name of its folder.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// The longest name of a folder that each system permits, without the beginning.
const MAX_NAME_BYTES: usize = 200;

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

/// The folder in which the node `name` keeps what belongs to it alone, below its own folder `folder`. Nodes of one user, and machines that
/// share a home folder, have one each.
///
/// # Errors
/// If it cannot be made. The home folder itself is not made.
pub fn node_folder(folder: &Path, name: &Name) -> io::Result<PathBuf> {
    let own = folder.join(node_folder_name(name));
    for folder in [folder, &own] {
        #[cfg_attr(windows, expect(unused_mut, reason = "Windows has no such modes"))]
        let mut builder = DirBuilder::new();
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
        match builder.create(folder) {
            Err(error) if !folder.is_dir() => return Err(error),
            _ => {}
        }
    }
    Ok(own)
}

/// The last part of the path of a [`node_folder`].
pub fn node_folder_name(name: &Name) -> String {
    let mut name = utf8_percent_encode(name.as_str(), ESCAPED).to_string();
    name.truncate(MAX_NAME_BYTES);
    format!("node-{name}")
}

/// Keeps other processes out of `folder` until the result is dropped.
///
/// A program that a process starts shares its locks for a moment, and the lock of a process that was killed stays until the system has
/// removed the process. So this waits for half a second.
///
/// # Errors
/// [`io::ErrorKind::WouldBlock`] if another process has the folder.
pub fn lock_folder(folder: &Path) -> io::Result<File> {
    lock_file(&folder.join("lock"))
}

#[expect(clippy::disallowed_methods, reason = "it blocks its thread")]
pub(super) fn lock_file(path: &Path) -> io::Result<File> {
    let file = File::create(path)?;
    let end = Instant::now() + Duration::from_millis(500);
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) if Instant::now() < end => {
                sleep(Duration::from_millis(10));
            }
            Err(error) => return Err(error.into()),
        }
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
    use std::thread;
    use tempfile::TempDir;

    #[test]
    fn a_folder_is_free_soon_after_its_process_has_ended() {
        let folder = TempDir::new().expect("a folder");
        let first = lock_folder(folder.path()).expect("nobody has it");
        let refused = lock_folder(folder.path()).expect_err("one process has it");
        assert_eq!(refused.kind(), io::ErrorKind::WouldBlock);
        let ends = thread::spawn(move || {
            sleep(Duration::from_millis(50));
            drop(first);
        });
        lock_folder(folder.path()).expect("it is free after a moment");
        ends.join().expect("it does not panic");
    }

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
