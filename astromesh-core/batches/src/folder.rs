//! The lists on the disk of this machine. Each has a folder with these files:
//!
//! - `head.json`: what never changes, until a deletion removes the client's texts from it. It is written last, and makes the list valid.
//! - `lines`: the file of the client. For a batch, this is a link to its input file, so the client may delete the input file.
//! - `results`: see [`result_log`](crate::result_log).
//! - `attempts`: the requests that run on this machine, and the crashes so far. It is there only while there are any.
//! - `unstarted`: is there while this machine has not begun a run of an agent. It is empty.
//! - `end`: is there if a client has cancelled the list, and then says so, or has deleted it.
//!
//! Beside these folders are `unfinished`, for the files that are being written, and `reserve`, which holds the disk space for deletions.

use crate::head::Head;
use crate::result_log::{self, ResultIndex, StoredResult, line_starts};
use astromesh_core::storage::{Problems, lock_folder};
use maia::Rng;
use maia::jobs::{Attempts, End, ListId};
use maia::store::{Disk, StagedFile, if_exists};
use parking_lot::Mutex;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;
use uuid::Uuid;

const HEAD: &str = "head.json";
const LINES: &str = "lines";
const RESULTS: &str = "results";
const END: &str = "end";
const ATTEMPTS: &str = "attempts";
const UNSTARTED: &str = "unstarted";
const UNFINISHED: &str = "unfinished";
const RESERVE: &str = "reserve";

/// The text of `end` after a cancellation. Any other one means a deletion, also an empty one, which needs no disk space.
const CANCELLED: &[u8] = b"cancelled";

/// The length of `reserve`.
const RESERVE_BYTES: usize = 512 * 1_024;

/// The folder with all lists. The caller changes the files of one list one after the other.
#[derive(Debug)]
pub(crate) struct Folder {
    disk: Disk,
    path: PathBuf,
    /// Locked as long as this node runs: two nodes of one name would have the same lists.
    lock: Mutex<Option<File>>,
    /// Whether `reserve` has its full length. It is locked while that file changes.
    has_reserve: Mutex<bool>,
}

/// A list on the disk.
#[derive(Debug)]
pub(crate) struct StoredList {
    pub(crate) id: ListId,
    pub(crate) head: Head,
    pub(crate) end: Option<End>,
    /// When it was cancelled, in unix seconds, or 0.
    pub(crate) cancelled_at: u64,
    pub(crate) index: ResultIndex,
    /// The length of the client's file. 0 if it is deleted.
    pub(crate) input_bytes: u64,
    /// Where each line begins. Empty if none is left to run.
    pub(crate) starts: Vec<u64>,
    pub(crate) attempts: Option<Attempts>,
    pub(crate) is_unstarted: bool,
    /// Whether it is deleted, and the process ended before all its files were removed.
    pub(crate) has_leftovers: bool,
}

impl Folder {
    pub(crate) fn new(disk: Disk, path: PathBuf) -> Self {
        Self {
            disk,
            path,
            lock: Mutex::default(),
            has_reserve: Mutex::default(),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn folder_of(&self, id: ListId) -> PathBuf {
        self.path.join(format!("{:032x}", id.0))
    }

    fn path_of(&self, id: ListId, file: &str) -> PathBuf {
        self.folder_of(id).join(file)
    }

    /// Takes the folder for this process alone, and gives each list to `found`. It writes to none of them. A list that cannot be read goes to
    /// `problems`, and stays: the next start may read it, or another machine may replace it.
    ///
    /// # Errors
    /// Before the first list, so it can be tried again. [`ErrorKind::WouldBlock`] if another process has the folder.
    pub(crate) fn open(
        &self,
        problems: &Problems,
        mut found: impl FnMut(StoredList),
    ) -> io::Result<()> {
        let unfinished = self.path.join(UNFINISHED);
        self.disk.create_folder(&unfinished)?;
        let lock = lock_folder(&self.path)?;
        self.disk.sync_folder_of(&self.path)?;
        for name in self.disk.list(&unfinished)? {
            // What an earlier process was writing. On a read-only disk, the lists can be read all the same.
            drop(self.disk.remove(&unfinished.join(name)));
        }
        let names = self.disk.list(&self.path)?;
        *self.lock.lock() = Some(lock);
        let reserve = fs::metadata(self.path.join(RESERVE));
        *self.has_reserve.lock() = reserve.is_ok_and(|it| it.len() >= RESERVE_BYTES as u64);
        let ids = names.iter().filter(|name| name.len() == 32);
        let mut is_empty = true;
        for id in ids.filter_map(|name| u128::from_str_radix(name, 16).ok().map(ListId)) {
            is_empty = false;
            match self.read(id).or_else(|_| self.read(id)) {
                Ok(Some(list)) => found(list),
                // The process ended before the list was complete, so nobody was told that this machine has it.
                Ok(None) => drop(self.disk.remove_folder(&self.folder_of(id))),
                Err(error) => problems.add_unreadable(self.folder_of(id), error),
            }
        }
        if !is_empty {
            self.refill_reserve();
        }
        Ok(())
    }

    fn read(&self, id: ListId) -> io::Result<Option<StoredList>> {
        let names = self.disk.list(&self.folder_of(id))?;
        let has = |file: &str| names.iter().any(|name| name == file);
        let read = |file: &str| self.disk.read(&self.path_of(id, file));
        if !has(HEAD) {
            return Ok(None);
        }
        let mut list = StoredList {
            id,
            head: serde_json::from_slice(&read(HEAD)?)?,
            end: None,
            cancelled_at: 0,
            index: ResultIndex::default(),
            input_bytes: 0,
            starts: Vec::new(),
            attempts: None,
            is_unstarted: has(UNSTARTED),
            has_leftovers: false,
        };
        if has(END) && read(END)? != CANCELLED {
            (list.end, list.has_leftovers) = (Some(End::Deleted), names.len() > 2);
            return Ok(Some(list));
        }
        if has(END) {
            let written = fs::metadata(self.path_of(id, END))?.modified()?;
            let written = written.duration_since(UNIX_EPOCH).unwrap_or_default();
            (list.end, list.cancelled_at) = (Some(End::Cancelled), written.as_secs());
        }
        if has(RESULTS) {
            list.index.read(self.open_results(id)?)?;
        }
        list.input_bytes = fs::metadata(self.path_of(id, LINES))?.len();
        if list.end.is_none() && !list.index.is_complete(list.head.terms.lines) {
            list.starts = line_starts(self.open_lines(id)?)?;
        }
        if has(ATTEMPTS) {
            // Only the first line counts, and a power failure may have damaged it.
            let attempts = read(ATTEMPTS)?;
            let line = attempts.split(|byte| *byte == b'\n').next();
            list.attempts = line.and_then(|line| serde_json::from_slice(line).ok());
        }
        Ok(Some(list))
    }

    fn unfinished(&self) -> PathBuf {
        let name = Uuid::new_v4().simple().to_string();
        self.path.join(UNFINISHED).join(name)
    }

    /// Begins a file that has no list yet.
    pub(crate) fn stage(&self) -> io::Result<StagedFile> {
        self.disk.stage(self.unfinished())
    }

    /// Makes a file with the same lines as the list `of`, for another list.
    pub(crate) fn stage_lines_of(&self, of: ListId) -> io::Result<StagedFile> {
        (self.disk).stage_link(&self.path_of(of, LINES), self.unfinished())
    }

    pub(crate) fn open_staged(&self, file: &StagedFile) -> io::Result<File> {
        self.disk.open(file.path())
    }

    /// Stores a new list with these lines. After an error, the next process does not find it.
    pub(crate) fn add(&self, id: ListId, head: &Head, mut lines: StagedFile) -> io::Result<()> {
        self.create(id, head, || {
            if head.is_run() {
                self.disk.overwrite(&self.path_of(id, UNSTARTED), &[])?;
            }
            // Writing the head syncs the folder.
            lines.rename(&self.path_of(id, LINES))
        })?;
        self.refill_reserve();
        Ok(())
    }

    /// Stores that a list which this machine does not have is deleted.
    pub(crate) fn add_tombstone(&self, id: ListId, head: &Head) -> io::Result<()> {
        let write_end = || self.disk.replace(&self.path_of(id, END), &[]);
        self.with_reserve(|| self.create(id, head, write_end))
    }

    fn create(
        &self,
        id: ListId,
        head: &Head,
        write_files: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let folder = self.folder_of(id);
        // A folder that could not be read or removed may be there.
        self.disk.remove_folder(&folder)?;
        let create = || {
            self.disk.create_folder(&folder)?;
            write_files()?;
            (self.disk).replace(&self.path_of(id, HEAD), &serde_json::to_vec(head)?)?;
            self.disk.sync_folder_of(&folder)
        };
        create().inspect_err(|_| drop(self.remove(id)))
    }

    pub(crate) fn open_lines(&self, id: ListId) -> io::Result<File> {
        self.disk.open(&self.path_of(id, LINES))
    }

    /// Stores that a client has ended a list. After a deletion, call [`purge`](Self::purge).
    pub(crate) fn end(&self, id: ListId, end: End) -> io::Result<()> {
        let text = match end {
            End::Cancelled => CANCELLED,
            End::Deleted => &[],
        };
        self.with_reserve(|| self.disk.replace(&self.path_of(id, END), text))
    }

    /// Removes the client's texts from the head of a deleted list.
    pub(crate) fn erase_head(&self, id: ListId) -> io::Result<()> {
        let path = self.path_of(id, HEAD);
        let Some(stored) = if_exists(self.disk.read(&path))? else {
            return Ok(());
        };
        let mut head: Head = serde_json::from_slice(&stored)?;
        head.erase_texts();
        let erased = serde_json::to_vec(&head)?;
        if erased == stored {
            return Ok(());
        }
        self.with_reserve(|| self.disk.replace(&path, &erased))
    }

    /// Replaces the head of a deleted list.
    pub(crate) fn replace_head(&self, id: ListId, head: &Head) -> io::Result<()> {
        let (path, bytes) = (self.path_of(id, HEAD), serde_json::to_vec(head)?);
        if_exists(self.with_reserve(|| self.disk.replace(&path, &bytes))).map(drop)
    }

    /// Removes the texts of a deleted list.
    pub(crate) fn purge(&self, id: ListId) -> io::Result<()> {
        let names = if_exists(self.disk.list(&self.folder_of(id)))?.unwrap_or_default();
        for name in names.iter().filter(|name| *name != HEAD && *name != END) {
            self.disk.remove(&self.path_of(id, name))?;
        }
        self.refill_reserve();
        Ok(())
    }

    pub(crate) fn remove(&self, id: ListId) -> io::Result<()> {
        // Without its head, the rest does not count as a replica if the process ends now.
        self.disk.remove(&self.path_of(id, HEAD))?;
        self.disk.remove_folder(&self.folder_of(id))
    }

    /// Runs a part of a deletion or a cancellation, which must work on a full disk too: it gets the space of `reserve` then.
    fn with_reserve<T>(&self, write: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let is_full =
            |it: &io::Error| matches!(it.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
        let written = write();
        if !written.as_ref().is_err_and(is_full) {
            return written;
        }
        let mut has_reserve = self.has_reserve.lock();
        *has_reserve = false;
        self.disk.remove(&self.path.join(RESERVE))?;
        let written = write();
        drop(has_reserve);
        // Otherwise results would take the rest of that space.
        self.refill_reserve();
        written
    }

    /// Makes `reserve` as long as the disk permits.
    fn refill_reserve(&self) {
        let mut has_reserve = self.has_reserve.lock();
        if !*has_reserve {
            // A file system that compresses would store zeros in no space.
            let mut rng = Rng::from_seed(0);
            let mut bytes = Vec::with_capacity(RESERVE_BYTES);
            while bytes.len() < RESERVE_BYTES {
                bytes.extend_from_slice(&rng.draw().to_le_bytes());
            }
            *has_reserve = (self.disk.overwrite(&self.path.join(RESERVE), &bytes)).is_ok();
        }
    }

    /// Stores the attempts at a batch. They need only outlive the process, so they are not synced: that would slow down each request.
    pub(crate) fn write_attempts(&self, id: ListId, attempts: &Attempts) -> io::Result<()> {
        let path = self.path_of(id, ATTEMPTS);
        if attempts.is_empty() {
            return self.disk.remove(&path).map(drop);
        }
        let mut line = serde_json::to_vec(attempts)?;
        line.push(b'\n');
        self.disk.overwrite(&path, &line)
    }

    /// Stores that this machine begins a run. Not even a power failure makes the next process take it for new.
    pub(crate) fn mark_started(&self, id: ListId) -> io::Result<()> {
        let path = self.path_of(id, UNSTARTED);
        self.disk.remove(&path)?;
        self.disk.sync_folder_of(&path)
    }

    /// Stores that all attempts of this machine at a run have run nothing.
    pub(crate) fn mark_unstarted(&self, id: ListId) -> io::Result<()> {
        self.disk.overwrite(&self.path_of(id, UNSTARTED), &[])
    }

    /// Adds results to the first `length` bytes of the file, and returns the length of each when they are on the disk.
    pub(crate) fn add_results(
        &self,
        id: ListId,
        length: u64,
        results: &[StoredResult],
    ) -> io::Result<Vec<u64>> {
        let mut bytes = Vec::new();
        let lengths = results.iter().map(|result| result.write(&mut bytes));
        let lengths = lengths.collect::<io::Result<_>>()?;
        (self.disk).append(&self.path_of(id, RESULTS), length, &bytes)?;
        Ok(lengths)
    }

    /// Writes a copy of the results without the texts of the failures, or of the others, and returns it with its index.
    pub(crate) fn stage_results_without(
        &self,
        id: ListId,
        are_failures: bool,
    ) -> io::Result<(StagedFile, ResultIndex)> {
        self.with_reserve(|| {
            let (results, mut staged) = (self.open_results(id)?, self.stage()?);
            let mut copy = BufWriter::new(&mut staged);
            let index = result_log::copy_without(results, &mut copy, are_failures)?;
            copy.flush()?;
            drop(copy);
            staged.sync()?;
            Ok((staged, index))
        })
    }

    /// Replaces the results with that copy. Call [`sync_results`](Self::sync_results) afterwards.
    pub(crate) fn replace_results(&self, id: ListId, mut copy: StagedFile) -> io::Result<()> {
        copy.rename(&self.path_of(id, RESULTS))
    }

    pub(crate) fn sync_results(&self, id: ListId) -> io::Result<()> {
        self.disk.sync_folder_of(&self.path_of(id, RESULTS))
    }

    /// Opens the results, to read some of them.
    pub(crate) fn open_results(&self, id: ListId) -> io::Result<BufReader<File>> {
        Ok(BufReader::new(self.disk.open(&self.path_of(id, RESULTS))?))
    }
}
