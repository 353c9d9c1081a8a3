//! [`NodeFolder`]: the one owner of the folder `node-NAME`, which has what belongs to a node alone.
//!
//! It is below the folder that `--invite` and `--join` write. Nodes of one user, and machines that share a home folder, have one each.

use crate::clock;
use crate::config::error::ConfigError;
use crate::config::settings::Settings;
use crate::storage::disk::{Folder, SystemFolder};
use crate::storage::lock::{FolderLock, LOCKS, STOP_REQUEST};
use crate::storage::owner::{self, Owner};
use crate::storage::problems::{Problems, stem};
use crate::storage::state_file::{State, StateFile, Stored, Writer};
use crate::storage::usage_file;
use crate::ticker::Ticker;
use futures_util::future::join_all;
use maia::Name;
use maia::store::{Disk, blocking};
use parking_lot::Mutex;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How soon the node notices that somebody has deleted a file which it could not read.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The folder of a running node: its path, its lock, its files and their problems. The default value has no path, and stores
/// nothing.
#[derive(Debug, Default)]
pub struct NodeFolder {
    /// `None` if the environment names no folder.
    path: Option<PathBuf>,
    files: Option<Arc<dyn Folder>>,
    first_name: Option<Name>,
    is_new: bool,
    usage_file: Option<PathBuf>,
    /// What to do if the folder is not writable.
    advice: String,
    problems: Arc<Problems>,
    /// Held while a thread tries to get the lock, which blocks.
    locking: Mutex<()>,
    users: Mutex<Users>,
    has_locked: watch::Sender<bool>,
}

#[derive(Debug, Default)]
struct Users {
    lock: Option<Arc<FolderLock>>,
    writers: Vec<Arc<Writer>>,
    is_closed: bool,
}

impl NodeFolder {
    /// Opens the folder of the node with these settings, and makes it if it is missing. It blocks, and needs a runtime. A folder that is
    /// not writable is a [problem](Self::problems), and no error: the node can serve without it.
    ///
    /// # Errors
    /// If it is unclear which folder belongs to the node.
    pub fn open(settings: &Settings) -> Result<Self, ConfigError> {
        let own_file = settings.environment.own_file().map(absolute);
        let Some(parent) = own_file.as_deref().and_then(Path::parent) else {
            return Ok(Self {
                usage_file: usage_file::find(settings, None).as_deref().map(absolute),
                ..Self::default()
            });
        };
        let (name, environment) = (&settings.node_name, &settings.environment);
        let owner = Owner::new(name, settings.is_named_after_host, environment);
        let owner = owner.with_role(&settings.role);
        let mut path = owner.find_folder(parent)?;
        let folder = loop {
            let folder = Self::at(path, parent, settings);
            if !(folder.lock()).is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
                break folder;
            }
            // Containers that start together on one volume may have chosen the same folder.
            path = owner.find_folder(parent)?;
            if folder.path() == Some(&path) {
                break folder;
            }
        };
        let (file, stored) = folder.state_file(owner::FILE, "the owner of its folder");
        if folder.is_locked() || stored.is_missing() {
            file.set(&owner.record_after(stored.ok()));
        }
        let first_name = folder.path().map(|path| owner.first_name(path));
        Ok(Self {
            first_name: first_name.and_then(|name| Name::new(&name).ok()),
            ..folder
        })
    }

    fn at(path: PathBuf, parent: &Path, settings: &Settings) -> Self {
        let (files, problems) = (SystemFolder(path.clone()), Problems::default());
        // An interrupted command may have left one.
        drop(files.remove(STOP_REQUEST));
        problems.find_set_aside(&files, "", "its data");
        Self {
            is_new: !path.exists(),
            usage_file: usage_file::find(settings, Some(&path))
                .as_deref()
                .map(absolute),
            advice: advice(settings, parent),
            path: Some(path),
            files: Some(Arc::new(files)),
            problems: Arc::new(problems),
            ..Self::default()
        }
    }

    /// A locked folder with these files.
    #[cfg(any(test, feature = "simulation"))]
    pub fn simulated(files: Arc<dyn Folder>) -> Self {
        let folder = Self {
            files: Some(files),
            ..Self::default()
        };
        folder.users.lock().lock = Some(Arc::default());
        folder
    }

    /// Where it is. `None` if the node has none.
    pub fn path(&self) -> Option<&Path> {
        self.path.as_deref()
    }

    /// The name of the node that made it. It differs from the present name after a change of the host name.
    pub fn first_name(&self) -> Option<&Name> {
        self.first_name.as_ref()
    }

    /// Whether it did not exist before this start.
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    /// Its files. Only the process with the [lock](Self::lock) may change sessions and messages.
    pub fn files(&self) -> Option<&Arc<dyn Folder>> {
        self.files.as_ref()
    }

    /// Where the node keeps its usage, which may be outside the folder.
    pub fn usage_file(&self) -> Option<&Path> {
        self.usage_file.as_deref()
    }

    /// What is wrong with the files of this node.
    pub fn problems(&self) -> &Arc<Problems> {
        &self.problems
    }

    /// Returns the lock of the folder. If this process does not have it yet, this tries to get it, and blocks.
    ///
    /// # Errors
    /// [`ErrorKind::WouldBlock`] if another process has the lock, such as the predecessor of this process. Other errors mean that the
    /// folder is not writable or closed, or that there is none.
    pub fn lock(&self) -> io::Result<Arc<FolderLock>> {
        let _locking = self.locking.lock();
        let path = match (&*self.users.lock(), &self.path) {
            (Users { lock: Some(it), .. }, _) => return Ok(Arc::clone(it)),
            (users, Some(path)) if !users.is_closed => path,
            _ => return Err(ErrorKind::NotFound.into()),
        };
        let lock = create(path).and_then(|()| FolderLock::new(path));
        let error = lock.as_ref().err();
        let error = error.filter(|error| error.kind() != ErrorKind::WouldBlock);
        self.problems.set_folder_warning(error.map(|error| {
            let (parent, advice) = (path.parent().unwrap_or(path).display(), &self.advice);
            format!(
                "this node cannot write to its folder {parent}: {error}; it rejects batches and background requests, and keeps sessions only in memory. {advice}"
            )
        }));
        let (lock, mut users) = (Arc::new(lock?), self.users.lock());
        if !users.is_closed {
            users.lock = Some(Arc::clone(&lock));
            self.has_locked.send_replace(true);
        }
        Ok(lock)
    }

    /// Whether this process has the [lock](Self::lock).
    pub fn is_locked(&self) -> bool {
        self.users.lock().lock.is_some()
    }

    /// Runs `work` as soon as this process has the [lock](Self::lock), which may be at once, or never. Call it within a runtime.
    pub fn when_locked(&self, work: impl FnOnce() + Send + 'static) {
        if self.is_locked() {
            return work();
        }
        let mut has_locked = self.has_locked.subscribe();
        tokio::spawn(async move {
            if has_locked.wait_for(|has_locked| *has_locked).await.is_ok() {
                work();
            }
        });
    }

    /// Reads the file `name`, which has `data`, such as "the revoked clients". It blocks. Call it within a runtime, which then does the writes.
    pub fn state_file<T: State>(
        &self,
        name: &str,
        data: &'static str,
    ) -> (StateFile<T>, Stored<T>) {
        match &self.files {
            Some(files) => self.load(Writer::new(Arc::clone(files), name, data, &self.problems)),
            None => (StateFile::default(), Stored::Missing),
        }
    }

    /// The same for a file at any `path` from which data can be [deleted on a full disk](StateFile::flush_deletion). No member can
    /// bring its content back, so it stays in its place if only its owner is wrong, as after a start with `sudo`.
    pub fn deletable_file<T: State>(
        &self,
        path: &Path,
        data: &'static str,
    ) -> (StateFile<T>, Stored<T>) {
        let writer = Writer::at(&absolute(path), data, &self.problems);
        self.load(writer.with_spare_space().keeping_foreign_file())
    }

    /// A file of the operator that the node only updates. Its errors are only logged, because it may be read-only on purpose.
    pub fn operator_file<T: State>(&self, path: &Path, data: &'static str) -> StateFile<T> {
        self.add(Writer::at(&absolute(path), data, &Arc::default()))
    }

    fn load<T: State>(&self, writer: Writer) -> (StateFile<T>, Stored<T>) {
        let stored = writer.load();
        (self.add(writer), stored)
    }

    fn add<T>(&self, writer: Writer) -> StateFile<T> {
        let writer = Arc::new(writer);
        self.users.lock().writers.push(Arc::clone(&writer));
        StateFile::new(writer)
    }

    /// Moves the data into a new folder beside this one, and returns its path. The files with the names in `kept` stay. The file `last` moves
    /// when all others have, so it is still there after an interruption. It blocks. Call it before the parts of the node read their files.
    ///
    /// # Errors
    /// If another process uses the folder, or a file cannot be moved.
    pub fn set_aside(&self, kept: &[&str], last: &str) -> io::Result<PathBuf> {
        let _lock = self.lock()?;
        let (Some(path), Some(files)) = (&self.path, &self.files) else {
            return Err(ErrorKind::NotFound.into());
        };
        let time = clock::timestamp().strftime("%Y-%m-%d-%H%M%S");
        let name = path.file_name().unwrap_or_default().display();
        let aside = path.with_file_name(format!("left-{time}-{name}"));
        create(&aside)?;
        let mut names = files.list()?;
        let stays = |name: &str| {
            let mut kept = kept.iter().chain(&[owner::FILE]);
            LOCKS.contains(&name) || kept.any(|kept| stem(kept) == stem(name))
        };
        names.retain(|name| !stays(name) && name != last);
        // The usage may be outside. It has the names of the clients.
        let usage = self
            .usage_file
            .clone()
            .filter(|it| it.parent() == path.parent() && it.exists());
        let moved = usage
            .into_iter()
            .chain(names.iter().map(|it| files.path(it)));
        let disk = Disk::default();
        for from in moved.chain([files.path(last)]) {
            let to = aside.join(from.file_name().unwrap_or_default());
            fs::rename(&from, &to)?;
            disk.sync_folder_of(&to)?;
            disk.sync_folder_of(&from)?;
            self.problems.remove_unreadable(&from);
        }
        Ok(aside)
    }

    /// The files whose content this node does not know, so that it cannot delete anything from them. It blocks.
    pub fn unread_files(&self) -> Vec<PathBuf> {
        let mut paths = self.problems.unreadable_files();
        if let (Some(files), Some(_)) = (&self.files, self.problems.folder_warning()) {
            match files.list() {
                Ok(names) => paths.extend(names.iter().map(|name| files.path(name))),
                Err(error)
                    if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
                Err(_) => paths.push(files.path("")),
            }
        }
        paths
    }

    /// Ends the problems of files that somebody deletes. Runs until it is dropped.
    pub async fn watch(self: Arc<Self>, ticker: Ticker) {
        loop {
            ticker.tick(CHECK_INTERVAL).await;
            if !self.problems.read_warnings().is_empty() {
                let problems = Arc::clone(&self.problems);
                drop(blocking(move || Ok(problems.unreadable_files())).await);
            }
        }
    }

    /// Waits until each [`StateFile`] is written, or has a problem.
    pub async fn flush(&self) {
        let writers = self.users.lock().writers.clone();
        join_all(writers.iter().map(Writer::flush)).await;
    }

    /// Begins no further write of a [`StateFile`], and releases the lock as soon as its other holders have.
    pub fn close(&self) {
        let mut users = self.users.lock();
        (users.lock, users.is_closed) = (None, true);
        users.writers.iter().for_each(|writer| writer.close());
    }

    /// The free space on the file system of the folder. `None` if the system does not tell it.
    pub fn free_bytes(&self) -> Option<u64> {
        free_bytes(self.path()?)
    }
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// Makes the folder and its parent, if they are missing. The home folder itself is not made.
fn create(path: &Path) -> io::Result<()> {
    for folder in path.parent().into_iter().chain([path]) {
        #[cfg_attr(windows, expect(unused_mut, reason = "Windows has no such modes"))]
        let mut builder = DirBuilder::new();
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
        match builder.create(folder) {
            Err(error) if !folder.is_dir() => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

fn advice(settings: &Settings, parent: &Path) -> String {
    let (variable, place) = match settings.environment.get("STATE_DIRECTORY") {
        Some(_) => ("STATE_DIRECTORY", parent),
        None => ("HOME", parent.parent().unwrap_or(parent)),
    };
    format!(
        "Mount a volume at {} to which its user may write, or set {variable} to such a folder, and restart it",
        place.display()
    )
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
