//! [`StateFile`]: a small state that outlasts the process.
//!
//! All such files follow one rule. A file that cannot be read is set aside. A change returns at once, and a task replaces the file as a
//! whole, until that works. Only a receipt waits for the disk.

#[cfg(test)]
mod tests;

use crate::deletion::spare_space;
use crate::storage::disk::{Folder, SystemFolder};
use crate::storage::problems::{Problems, SLOW_DISK, stem};
use crate::text::text_file;
use maia::store::{blocking, if_exists};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{self, Read};
use std::marker::PhantomData;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

/// The pause after a write that has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// If a write takes longer, the node warns of its disk.
const SLOW_WRITE: Duration = Duration::from_secs(10);

/// The content of a [`StateFile`]. It is JSON for each type that serde can write and read.
pub trait State: Sized {
    /// Reads the text of a file.
    ///
    /// # Errors
    /// Says why the file is damaged.
    fn parse(text: &str) -> Result<Self, String>;

    /// The text of the file.
    fn to_text(&self) -> String;
}

impl<T: Serialize + DeserializeOwned> State for T {
    fn parse(text: &str) -> Result<Self, String> {
        serde_json::from_str(text).map_err(|error| error.to_string())
    }

    fn to_text(&self) -> String {
        serde_json::to_string(self).expect("a state has only texts as keys")
    }
}

/// What an earlier process has left in a [`StateFile`].
#[derive(Debug, PartialEq, Eq)]
pub enum Stored<T> {
    /// There is no file.
    Missing,
    /// There was a file that could not be read, at this start or at an earlier one, and no new one has begun since.
    Damaged,
    /// The content of the file.
    Whole(T),
}

impl<T> Stored<T> {
    /// The content, if the file is whole.
    pub fn ok(self) -> Option<T> {
        match self {
            Self::Whole(state) => Some(state),
            Self::Missing | Self::Damaged => None,
        }
    }

    /// Whether no earlier process has written the file.
    pub fn is_missing(&self) -> bool {
        matches!(self, Self::Missing)
    }
}

/// A small file of a node, which its [`NodeFolder`](super::NodeFolder) opens. The default stores nothing.
///
/// The file gets the state of the last call. So threads that change one state must call it while they hold the lock of that state.
#[derive(Debug)]
pub struct StateFile<T> {
    writer: Option<Arc<Writer>>,
    /// Whether there is a state, and no file for it.
    is_only_in_memory: AtomicBool,
    state: PhantomData<fn(&T)>,
}

impl<T> Default for StateFile<T> {
    fn default() -> Self {
        Self {
            writer: None,
            is_only_in_memory: AtomicBool::new(false),
            state: PhantomData,
        }
    }
}

impl<T> StateFile<T> {
    pub(super) fn new(writer: Arc<Writer>) -> Self {
        Self {
            writer: Some(writer),
            ..Self::default()
        }
    }
}

impl<T: State> StateFile<T> {
    /// Has the file written, unless it has this state already. It does not wait for the disk.
    pub fn set(&self, state: &T) {
        match &self.writer {
            Some(writer) => writer.change(Some(state.to_text())),
            None => self.is_only_in_memory.store(true, Ordering::Relaxed),
        }
    }

    /// The same, also if the file seems to have this state.
    pub fn rewrite(&self, state: &T) {
        if let Some(writer) = &self.writer {
            writer.queue.lock().last = None;
        }
        self.set(state);
    }

    /// Notes that this state needs no write, such as an empty list without a file.
    pub fn assume(&self, state: &T) {
        if let Some(writer) = &self.writer {
            writer.queue.lock().last = Some(hash(&state.to_text()));
        }
    }

    /// Has the file removed, also from where it was set aside. It does not wait for the disk.
    pub fn remove(&self) {
        match &self.writer {
            Some(writer) => writer.change(None),
            None => self.is_only_in_memory.store(false, Ordering::Relaxed),
        }
    }

    /// Begins no further write.
    pub fn close(&self) {
        self.writer.iter().for_each(|writer| writer.close());
    }

    /// Waits until all changes so far would survive a power failure.
    ///
    /// # Errors
    /// Names the file and the cause. The write is repeated in the background.
    pub async fn flush(&self) -> Result<(), String> {
        match &self.writer {
            Some(writer) => writer.flush().await,
            None if self.is_only_in_memory.load(Ordering::Relaxed) => {
                Err("it has no folder".to_owned())
            }
            None => Ok(()),
        }
    }

    /// The same after a deletion. On a full disk, it writes over the file: see [`spare_space`].
    ///
    /// # Errors
    /// If the file may still have an earlier state.
    pub async fn flush_deletion(&self) -> Result<(), String> {
        match &self.writer {
            Some(writer) if writer.flush().await.is_err() => writer.run(Writer::overwrite).await,
            _ => Ok(()),
        }
    }
}

/// The text that a file is to have. `None` removes the file.
type Change = Arc<Option<String>>;

/// Keeps one file up to date.
#[derive(Debug)]
pub(super) struct Writer {
    files: Arc<dyn Folder>,
    name: String,
    data: &'static str,
    has_spare_space: bool,
    /// Whether a file that this user may not read stays in its place. Nothing is written while it is there.
    keeps_foreign_file: bool,
    problems: Arc<Problems>,
    /// The threads that serve requests have runtimes of their own, which end earlier.
    runtime: Handle,
    queue: Mutex<Queue>,
    /// Held during each write, so a disk that hangs holds one thread.
    writing: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug, Default)]
struct Queue {
    /// The hash of the text that the file has, or will have.
    last: Option<u64>,
    unwritten: Option<Change>,
    /// Why the file cannot be read, while it is still in its place.
    damage: Option<io::Error>,
    has_task: bool,
    is_closed: bool,
}

impl Writer {
    pub(super) fn new(
        files: Arc<dyn Folder>,
        name: &str,
        data: &'static str,
        problems: &Arc<Problems>,
    ) -> Self {
        Self {
            files,
            name: name.to_owned(),
            data,
            has_spare_space: false,
            keeps_foreign_file: false,
            problems: Arc::clone(problems),
            runtime: Handle::current(),
            queue: Mutex::default(),
            writing: Arc::default(),
        }
    }

    /// The writer of the file at an absolute `path`.
    pub(super) fn at(path: &Path, data: &'static str, problems: &Arc<Problems>) -> Self {
        let files = SystemFolder(path.parent().unwrap_or(path).to_owned());
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        Self::new(Arc::new(files), &name, data, problems)
    }

    pub(super) fn with_spare_space(self) -> Self {
        Self {
            has_spare_space: true,
            ..self
        }
    }

    pub(super) fn keeping_foreign_file(self) -> Self {
        Self {
            keeps_foreign_file: true,
            ..self
        }
    }

    /// Reads the file, or sets it aside. It blocks.
    pub(super) fn load<T: State>(&self) -> Stored<T> {
        let was_set_aside = !self.find_set_aside().is_empty();
        let parsed = self.read().and_then(|text| {
            let Some(text) = text else { return Ok(None) };
            let state = T::parse(&text).map_err(io::Error::other)?;
            Ok(Some((state, hash(text.trim_end()))))
        });
        match parsed {
            Ok(Some((state, hash))) => {
                self.queue.lock().last = Some(hash);
                Stored::Whole(state)
            }
            Ok(None) if was_set_aside => Stored::Damaged,
            Ok(None) => Stored::Missing,
            Err(cause) => {
                self.queue.lock().damage = Some(cause);
                // The problems have the error, and the first write tries again.
                drop(self.set_aside());
                Stored::Damaged
            }
        }
    }

    /// `None` if there is no file.
    fn read(&self) -> io::Result<Option<String>> {
        let mut bytes = Vec::new();
        let file = self.files.read(&self.name);
        if let Err(error) = file.and_then(|mut file| file.read_to_end(&mut bytes)) {
            // In a folder that cannot be entered, no file counts as damaged.
            let exists = self.files.length(&self.name).is_ok();
            return if exists { Err(error) } else { Ok(None) };
        }
        let text = text_file::decode(&bytes).ok_or_else(|| io::Error::other("it is not UTF-8"))?;
        Ok(Some(text))
    }

    fn find_set_aside(&self) -> Vec<String> {
        let prefix = format!("{}.", stem(&self.name));
        (self.problems).find_set_aside(&*self.files, &prefix, self.data)
    }

    /// Renames the file if it is damaged.
    fn set_aside(&self) -> io::Result<()> {
        let (kind, cause) = match &self.queue.lock().damage {
            Some(error) => (error.kind(), error.to_string()),
            None => return Ok(()),
        };
        let is_foreign = kind == io::ErrorKind::PermissionDenied;
        if is_foreign && self.keeps_foreign_file && self.files.length(&self.name).is_ok() {
            (self.problems).add_unreadable(self.files.path(&self.name), cause);
            return Err(io::Error::new(kind, "the node could not read it"));
        }
        (self.problems).set_aside(&*self.files, &self.name, self.data, &cause)?;
        self.queue.lock().damage = None;
        Ok(())
    }

    fn change(self: &Arc<Self>, text: Option<String>) {
        let (new, mut queue) = (text.as_deref().map(hash), self.queue.lock());
        if new.is_some() && new == queue.last {
            return;
        }
        (queue.last, queue.unwritten) = (new, Some(Arc::new(text)));
        if !std::mem::replace(&mut queue.has_task, true) {
            self.runtime.spawn(Arc::clone(self).write_until_done());
        }
    }

    async fn write_until_done(self: Arc<Self>) {
        loop {
            let mut written = pin!(self.flush());
            let result = match timeout(SLOW_WRITE, &mut written).await {
                Ok(result) => result,
                Err(_) => {
                    self.report(Some(SLOW_DISK.to_owned()));
                    written.await
                }
            };
            if result.is_err() {
                sleep(RETRY_INTERVAL).await;
            }
            let mut queue = self.queue.lock();
            if queue.is_closed || queue.unwritten.is_none() && result.is_ok() {
                queue.has_task = false;
                return;
            }
        }
    }

    pub(super) async fn flush(self: &Arc<Self>) -> Result<(), String> {
        self.run(|writer, change| {
            let written = writer.write(change.as_deref());
            if written.is_ok() {
                let unwritten = &mut writer.queue.lock().unwritten;
                unwritten.take_if(|latest| Arc::ptr_eq(latest, change));
            }
            writer.report(written.as_ref().err().map(ToString::to_string));
            written
        })
        .await
    }

    /// Calls `work` on a blocking thread with the change that the file lacks, after the write in progress.
    async fn run(
        self: &Arc<Self>,
        work: fn(&Self, &Change) -> io::Result<()>,
    ) -> Result<(), String> {
        let writing = Arc::clone(&self.writing).lock_owned().await;
        let (change, is_closed) = {
            let queue = self.queue.lock();
            (queue.unwritten.clone(), queue.is_closed)
        };
        let Some(change) = change else {
            self.report(None);
            return Ok(());
        };
        let writer = Arc::clone(self);
        let result = match is_closed {
            true => Err(io::Error::other("the node has stopped")),
            false => {
                blocking(move || {
                    let _writing = writing;
                    work(&writer, &change)
                })
                .await
            }
        };
        let path = self.files.path(&self.name);
        result.map_err(|error| format!("cannot write {}: {error}", path.display()))
    }

    fn report(&self, cause: Option<String>) {
        let path = self.files.path(&self.name);
        self.problems.set_write_error(self.data, &path, cause);
    }

    fn write(&self, text: Option<&str>) -> io::Result<()> {
        self.set_aside()?;
        let Some(text) = text else {
            return self.remove();
        };
        let next = format!("{}.next", stem(&self.name));
        if let Err(error) = self.replace(&next, text) {
            drop(self.files.remove(&next));
            return Err(error);
        }
        self.files.sync()
    }

    fn replace(&self, next: &str, text: &str) -> io::Result<()> {
        // A file that an earlier process has left may be readable by others, or be a link.
        self.files.remove(next)?;
        let file = self.files.create(next)?;
        file.write_at(0, text.as_bytes())?;
        if self.has_spare_space {
            file.write_at(text.len() as u64, &spare_space::SPACES)?;
        }
        file.sync()?;
        // Windows does not rename open files.
        drop(file);
        self.files.rename(next, &self.name)
    }

    fn remove(&self) -> io::Result<()> {
        let mut names = self.find_set_aside();
        if self.files.length(&self.name).is_ok() {
            names.push(self.name.clone());
        }
        for name in &names {
            self.files.remove(name)?;
            self.problems.remove_unreadable(&self.files.path(name));
        }
        // A node without a folder has nothing to sync.
        match self.files.sync() {
            Err(_) if names.is_empty() && self.files.list().is_err() => Ok(()),
            synced => synced,
        }
    }

    /// Writes the text over the file, and spaces over the rest of it. A power failure can leave a mix of both texts.
    fn overwrite(&self, change: &Change) -> io::Result<()> {
        self.set_aside()?;
        let length = match if_exists(self.files.length(&self.name)) {
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => None,
            length => length?,
        };
        let Some(length) = length else {
            return Ok(());
        };
        let mut bytes = change.as_deref().unwrap_or_default().as_bytes().to_vec();
        if bytes.len() as u64 > length {
            return Err(io::ErrorKind::StorageFull.into());
        }
        bytes.resize(length as usize, b' ');
        let file = self.files.open(&self.name)?;
        file.write_at(0, &bytes)?;
        file.sync()
    }

    pub(super) fn close(&self) {
        self.queue.lock().is_closed = true;
    }
}

fn hash(text: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(text)
}
