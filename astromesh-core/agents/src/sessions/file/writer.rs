//! The order of writes and syncs that keeps the session file readable after a crash at any point.
//!
//! - [`Writer::append`] hands new turns to the operating system, so they outlast a kill.
//! - [`Writer::sync`] makes them durable, and only then erases the lines that they replace, and those of removed sessions.
//! - [`Writer::compact`] replaces the file by one without erased lines. Turns are appended to the old file meanwhile.
//! - [`Writer::shrink`] frees their space on a disk that has no room for that. Turns wait for it.
//!
//! All of them block. Any number of threads may append, but only one may call the other functions at a time.

use crate::sessions::file::format::{self, erase};
use crate::sessions::file::journal::Journal;
use crate::sessions::replicated_store::ReplicatedStore;
use astromesh_core::deletion::tombstones::Tombstones;
use astromesh_core::storage::Problems;
use astromesh_core::storage::disk::{Folder, OpenFile};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

pub(super) const FILE_NAME: &str = "sessions.jsonl";
const NEXT_NAME: &str = "sessions.next";

/// A compaction syncs both files after this many bytes, so that a slow disk does not leave new turns unsynced for long.
const COMPACTION_STEP_BYTES: u64 = 4 << 20;

/// The pause after a failed compaction. It is longer if that has written more than a megabyte: memory cards wear out.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const RETRY_BYTES_PER_SECOND: u64 = 200_000;

/// Keeps the file of one node up to date.
#[derive(Debug)]
pub(super) struct Writer {
    folder: Arc<dyn Folder>,
    store: Arc<ReplicatedStore>,
    /// `None` if there is no file, or its state is unknown. Then only a compaction helps.
    journal: Mutex<Option<Journal>>,
    /// It has its own lock, because `journal` stays locked while a write hangs.
    failures: Mutex<Failures>,
}

#[derive(Debug, Default)]
struct Failures {
    /// Why the file lacks turns.
    append: Option<String>,
    /// Why the last compaction has failed, and when the next one is due.
    compaction: Option<(String, Instant)>,
}

impl Writer {
    /// Adds the sessions in the file to `store`. A damaged file is set aside, and it is an error if that fails.
    pub(super) fn open(
        folder: Arc<dyn Folder>,
        store: &Arc<ReplicatedStore>,
        problems: &Problems,
    ) -> io::Result<Self> {
        let journal = match folder.read(FILE_NAME) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            file => {
                let mut contents = format::read(file);
                let damage = contents.damage.take();
                let journal = Journal::restore(&folder, FILE_NAME, contents, store);
                match damage {
                    Some(cause) => {
                        problems.set_aside(&*folder, FILE_NAME, "all sessions", &cause)?;
                        None
                    }
                    None => Some(journal),
                }
            }
        };
        let takes_turns = journal.as_ref().is_some_and(|it| !it.is_cut_off());
        let writer = Self {
            folder,
            store: Arc::clone(store),
            journal: Mutex::new(journal),
            failures: Mutex::default(),
        };
        if !takes_turns {
            // `problem` has the error.
            drop(writer.save());
        }
        Ok(writer)
    }

    /// Says what keeps the file from being up to date.
    pub(super) fn problem(&self) -> Option<String> {
        let failures = self.failures.lock();
        match (&failures.append, &failures.compaction) {
            (None, None) => None,
            (Some(cause), None) | (Some(_), Some((cause, _))) => Some(only_in_memory(cause)),
            (None, Some((cause, _))) => Some(format!(
                "{cause}, so the file cannot be compacted and grows"
            )),
        }
    }

    /// Whether the last attempt to append has left turns only in memory.
    pub(super) fn lacks_turns(&self) -> bool {
        self.failures.lock().append.is_some()
    }

    /// Appends the turns that the file lacks.
    pub(super) fn append(&self) {
        // `problem` has the error.
        drop(self.with_journal(|journal| {
            self.append_to(journal);
            Ok(())
        }));
    }

    fn append_to(&self, journal: &mut Journal) {
        let error = journal.append_turns(&self.store).err();
        self.failures.lock().append = error.map(|error| error.to_string());
    }

    /// Makes all changes durable, as far as the disk has room, and erases what was removed.
    ///
    /// # Errors
    /// If the folder may still have deleted text, or the file lacks a tombstone.
    pub(super) fn sync(&self) -> io::Result<()> {
        let (checkpoint, unwritten) = self.with_journal(|journal| {
            let unwritten = journal.append_tombstones(&self.store);
            self.append_to(journal);
            journal.discard_removed(&self.store);
            Ok((journal.begin_checkpoint()?, unwritten))
        })?;
        let file = Arc::clone(&checkpoint.file);
        self.or_give_up(|| {
            if checkpoint.has_unsynced_lines {
                file.sync()?;
            }
            if checkpoint.has_unsynced_name {
                self.folder.sync()?;
            }
            erase(&*file, &checkpoint.obsolete)
        })?;
        self.with_journal(|journal| {
            journal.end_checkpoint(checkpoint);
            Ok(())
        })?;
        if !unwritten.is_empty() {
            self.write_in_blanks(&*file, unwritten)?;
        }
        // A compaction that was interrupted has left it.
        self.folder.remove(NEXT_NAME)
    }

    /// Stores tombstones without using more of the disk.
    fn write_in_blanks(&self, file: &dyn OpenFile, tombstones: Tombstones) -> io::Result<()> {
        let (mut places, mut lines, mut fitting) = (Vec::new(), Vec::new(), Vec::new());
        let have_room = self.with_journal(|journal| {
            for tombstone in tombstones.split() {
                let line = format::tombstones_line(tombstone.clone());
                let Some(place) = journal.take_blank(line.len()) else {
                    return Ok(false);
                };
                places.push(place.clone());
                lines.push((place.start, line));
                fitting.push(tombstone);
            }
            Ok(true)
        })?;
        self.or_give_up(|| {
            // A line that is torn between spaces would be damage, and one between zeros is not.
            erase(file, &places)?;
            for (start, line) in &lines {
                file.write_at(*start, line)?;
            }
            file.sync()
        })?;
        self.with_journal(|journal| {
            journal.add_tombstones(fitting.into_iter().collect());
            Ok(())
        })?;
        match have_room {
            true => Ok(()),
            false => Err(io::ErrorKind::StorageFull.into()),
        }
    }

    /// The same as [`sync`](Self::sync), but it tries a new file if the present one fails.
    pub(super) fn save(&self) -> io::Result<()> {
        let saved = self.sync().or_else(|_| self.compact());
        let is_missing = |name| {
            let length = self.folder.length(name);
            length.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        };
        match saved {
            // A node that has never had a file has no text to delete.
            Err(_) if is_missing(FILE_NAME) && is_missing(NEXT_NAME) => Ok(()),
            saved => saved,
        }
    }

    /// Frees the space of erased lines if the file needs that.
    pub(super) fn compact_if_due(&self) -> io::Result<()> {
        let compacted = match self.is_compaction_due() {
            true => self.compact(),
            false => Ok(()),
        };
        // It does not wait for the next compaction, because the file would grow meanwhile, and take the room that this needs.
        let lacks_room = self.lacks_turns();
        let is_due = |it: &Journal| it.can_shrink() && (lacks_room || it.is_mostly_wasted());
        if self.journal.lock().as_ref().is_some_and(is_due) {
            return self.shrink();
        }
        compacted
    }

    /// Makes the file shorter in place, and appends the turns that had no room.
    pub(super) fn shrink(&self) -> io::Result<()> {
        self.with_journal(Journal::shrink)?;
        self.sync()
    }

    /// Whether the file is unusable, mostly erased or has wrong times, and no compaction has failed a moment ago.
    pub(super) fn is_compaction_due(&self) -> bool {
        let is_needed = (self.journal.lock().as_ref()).is_none_or(Journal::needs_compaction);
        let failure = &mut self.failures.lock().compaction;
        if !is_needed {
            *failure = None;
        }
        is_needed
            && failure
                .as_ref()
                .is_none_or(|(_, due)| *due <= Instant::now())
    }

    /// Replaces the file by one with a line for each session, and syncs that.
    pub(super) fn compact(&self) -> io::Result<()> {
        let mut written = 0;
        if let Err(error) = self.replace(&mut written) {
            // The next sync tries again.
            drop(self.folder.remove(NEXT_NAME));
            let pause = RETRY_PAUSE.max(Duration::from_secs(written / RETRY_BYTES_PER_SECOND));
            self.failures.lock().compaction = Some((error.to_string(), Instant::now() + pause));
            return Err(error);
        }
        self.failures.lock().compaction = None;
        self.sync()
    }

    /// `written` gets the bytes that have reached the disk.
    fn replace(&self, written: &mut u64) -> io::Result<()> {
        self.folder.remove(NEXT_NAME)?;
        let mut next = Journal::create(&self.folder, NEXT_NAME, self.store.deletions.all())?;
        next.append_turns_with(&self.store, |next| {
            if next.length() - *written >= COMPACTION_STEP_BYTES {
                next.file()?.sync()?;
                *written = next.length();
                self.sync_old_file();
            }
            Ok(())
        })?;
        next.append_spare_space()?;
        // The new file must durably have each turn that is durable in the old one.
        next.append_turns(&self.store)?;
        next.file()?.sync()?;
        *written = next.length();

        let mut journal = self.journal.lock();
        next.append_turns(&self.store)?;
        journal.iter_mut().for_each(Journal::close_file);
        next.rename(FILE_NAME)?;
        *journal = Some(next);
        Ok(())
    }

    fn sync_old_file(&self) {
        if let Ok(file) = self.with_journal(Journal::file) {
            // The new file is about to replace it.
            drop(self.or_give_up(|| file.sync()));
        }
    }

    /// Writes nothing more.
    pub(super) fn close(&self) {
        *self.journal.lock() = None;
    }

    /// Works on the journal. After an error, that is given up.
    fn with_journal<T>(&self, work: impl FnOnce(&mut Journal) -> io::Result<T>) -> io::Result<T> {
        let mut journal = self.journal.lock();
        let result = match &mut *journal {
            Some(journal) => journal.check_file().and_then(|()| work(journal)),
            None => Err(io::Error::other("the file must be written again")),
        };
        if let Err(error) = &result {
            *journal = None;
            self.failures.lock().append.get_or_insert(error.to_string());
        }
        result
    }

    /// Works on the file without the lock. After an error, the journal is given up: the system may have dropped any unsynced page.
    fn or_give_up(&self, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        work().or_else(|error| self.with_journal(|_| Err(error)))
    }
}

/// The cause of a warning about turns that are not in the file.
pub(super) fn only_in_memory(cause: &str) -> String {
    format!("{cause}, so new turns are only in memory")
}
