//! The locks that keep two processes from storing their data in one folder.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

const LOCK: &str = "lock";

/// Release 0.2.0 takes this lock for its usage, apart from the other one.
const USAGE_LOCK: &str = "usage.lock";

/// The files in its folder that a running node has locked.
pub const LOCKS: [&str; 3] = [LOCK, "batches/lock", USAGE_LOCK];

/// The file in the folder of a node with which `service install` asks the node to shut down. The node confirms that by deleting it. Unlike
/// a signal, it reaches exactly the process that uses the folder, and does so on each system.
pub const STOP_REQUEST: &str = "stop-request";

/// Keeps other processes out of the folder of a node until it is dropped.
#[derive(Debug, Default)]
pub struct FolderLock {
    _files: Vec<File>,
}

impl FolderLock {
    /// Locks the folder of a node, as [`lock_folder`] does.
    pub(super) fn new(folder: &Path) -> io::Result<Self> {
        let mut files = vec![lock_folder(folder)?];
        match lock_file(&folder.join(USAGE_LOCK)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(error),
            // After one start with `sudo`, that file can be root's.
            usage => files.extend(usage),
        }
        Ok(Self { _files: files })
    }
}

/// Keeps other processes out of `folder` until the result is dropped.
///
/// A program that a process starts shares its locks for a moment, and the lock of a process that was killed stays until the system has
/// removed the process. So this waits for half a second.
///
/// # Errors
/// [`io::ErrorKind::WouldBlock`] if another process has the folder.
pub fn lock_folder(folder: &Path) -> io::Result<File> {
    lock_file(&folder.join(LOCK))
}

/// Takes the locks that the folder of a node has, without waiting. `None` if a process has one of them. It creates no file, because the
/// user could not open a file of root.
pub fn try_existing_locks(folder: &Path) -> Option<Vec<File>> {
    let open = |name| File::options().write(true).open(folder.join(name));
    let files: Vec<File> = LOCKS.into_iter().flat_map(open).collect();
    let is_taken = |file: &File| matches!(file.try_lock(), Err(TryLockError::WouldBlock));
    (!files.iter().any(is_taken)).then_some(files)
}

#[expect(clippy::disallowed_methods, reason = "it blocks its thread")]
fn lock_file(path: &Path) -> io::Result<File> {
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
    fn a_lock_for_usage_that_cannot_be_opened_leaves_the_folder_usable() {
        let folder = TempDir::new().expect("a folder");
        std::fs::create_dir(folder.path().join(USAGE_LOCK)).expect("it is new");
        FolderLock::new(folder.path()).expect("nobody has it");
    }
}
