//! One session file, and where each turn is in it.
//!
//! A journal follows the sessions in memory: it appends the turns that the file lacks, and notes the lines that are obsolete. If a session
//! has lost a turn, the other turns of that line are appended again. Answers wait for the journal's lock, so only a shrink syncs here.

use crate::run::session_key::SessionKey;
use crate::sessions::file::format::{self, Contents, Line, Place, erase};
use crate::sessions::file::shrink::shrink;
use crate::sessions::replicated_store::{ReplicatedStore, last_deleted};
use crate::sessions::table::Session;
use crate::sessions::turn_list::{TurnId, TurnList};
use astromesh_core::deletion::spare_space;
use astromesh_core::deletion::tombstones::Tombstones;
use astromesh_core::storage::disk::{Folder, OpenFile};
use astromesh_core::{clock, random};
use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;
use std::{io, mem};
use tokio::time::Instant;

/// A file is compacted when more than this, and more than half of it, is wasted.
const MIN_WASTE_BYTES: u64 = 1 << 20;

/// It is also compacted if the clock is set by more than this. The times in its lines would let sessions expire early or late.
const MAX_CLOCK_CHANGE: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub(super) struct Journal {
    folder: Arc<dyn Folder>,
    name: &'static str,
    /// It is opened by the first write.
    file: Option<Arc<dyn OpenFile>>,
    length: u64,
    sessions: HashMap<SessionKey, IndexEntry>,
    /// The file has the changes of the sessions up to this revision.
    revision: u64,
    /// Whether it has had all removals of the store, which then only lists the new ones.
    follows_removals: bool,
    /// The tombstones in the file.
    tombstones: Tombstones,
    /// Lines to erase, once the lines that replace them are durable.
    obsolete: Vec<Place>,
    /// Room for tombstones on a full disk.
    blank: Vec<Place>,
    /// The bytes that a compaction would save.
    wasted_bytes: u64,
    /// Those of them that the last shrink has left.
    unmovable_bytes: u64,
    /// Whether the file ends in the middle of a line. With another line after it, that would be damage, so it must be erased first.
    is_cut_off: bool,
    has_unsynced_lines: bool,
    has_unsynced_name: bool,
    /// When this process began to use the file, by the monotonic clock and in Unix time.
    opened: (Instant, Duration),
}

#[derive(Debug)]
struct IndexEntry {
    generation: u64,
    /// See [`Session::first_revision`].
    first_revision: u64,
    /// The session without its turns, as it was when the file last had all of them. It says which tombstones delete the lines.
    outline: TurnList,
    lines: Vec<Line>,
}

/// What makes a journal durable, and erases its obsolete lines. This is done while turns are appended.
#[derive(Debug)]
pub(super) struct Checkpoint {
    pub(super) file: Arc<dyn OpenFile>,
    pub(super) has_unsynced_lines: bool,
    pub(super) has_unsynced_name: bool,
    pub(super) obsolete: Vec<Place>,
    erases_cut: bool,
}

impl Journal {
    /// Begins a file that has only the tombstones.
    pub(super) fn create(
        folder: &Arc<dyn Folder>,
        name: &'static str,
        tombstones: Tombstones,
    ) -> io::Result<Self> {
        let mut journal = Self::new(folder, name, tombstones.clone());
        journal.file = Some(folder.create(name)?);
        journal.append(&format::header(tombstones))?;
        Ok(journal)
    }

    /// Goes on with a file that was read, and adds its contents to `store`.
    pub(super) fn restore(
        folder: &Arc<dyn Folder>,
        name: &'static str,
        contents: Contents,
        store: &ReplicatedStore,
    ) -> Self {
        store.remove_deleted(&store.deletions.add(contents.tombstones.clone()));
        let mut journal = Self {
            length: contents.length,
            obsolete: contents.obsolete,
            wasted_bytes: bytes(&contents.blank),
            blank: contents.blank,
            is_cut_off: contents.is_cut_off,
            ..Self::new(folder, name, contents.tombstones)
        };
        let mut sessions = Vec::from_iter(contents.sessions);
        sessions.sort_by_cached_key(|(_, stored)| Reverse(stored.turns.age()));
        for (key, stored) in sessions {
            let outline = stored.turns.select(|_| false);
            store.merge(&key, stored.turns);
            let entry = IndexEntry {
                generation: stored.generation,
                first_revision: store.session(&key).map_or(0, |it| it.first_revision),
                outline,
                lines: stored.lines,
            };
            journal.sessions.insert(key, entry);
        }
        let tombstones = store.deletions.all();
        for key in Vec::from_iter(journal.sessions.keys().cloned()) {
            journal.discard_deleted(&key, &tombstones);
        }
        journal
    }

    fn new(folder: &Arc<dyn Folder>, name: &'static str, tombstones: Tombstones) -> Self {
        Self {
            folder: Arc::clone(folder),
            name,
            file: None,
            length: 0,
            sessions: HashMap::new(),
            revision: 0,
            follows_removals: false,
            tombstones,
            obsolete: Vec::new(),
            blank: Vec::new(),
            wasted_bytes: 0,
            unmovable_bytes: 0,
            is_cut_off: false,
            // An earlier process may have been killed before it could sync.
            has_unsynced_lines: true,
            has_unsynced_name: true,
            opened: (Instant::now(), clock::unix_time()),
        }
    }

    pub(super) fn length(&self) -> u64 {
        self.length
    }

    pub(super) fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    pub(super) fn needs_compaction(&self) -> bool {
        let expected_time = self.opened.1 + self.opened.0.elapsed();
        self.is_mostly_wasted() || clock::unix_time().abs_diff(expected_time) > MAX_CLOCK_CHANGE
    }

    pub(super) fn is_mostly_wasted(&self) -> bool {
        self.wasted_bytes > MIN_WASTE_BYTES.max(self.length / 2)
    }

    /// Whether enough was erased since the last [`shrink`](Self::shrink).
    pub(super) fn can_shrink(&self) -> bool {
        self.wasted_bytes - self.unmovable_bytes > MIN_WASTE_BYTES
    }

    /// Frees the space of erased lines, and needs none for that. If it fails, this journal must not be used again.
    pub(super) fn shrink(&mut self) -> io::Result<()> {
        let file = self.file()?;
        // The lines that replace the obsolete ones must be durable first.
        file.sync()?;
        erase(&*file, &mem::take(&mut self.obsolete))?;
        let mut layout = shrink(&*self.folder, self.name, &*file)?;
        for line in self.sessions.values_mut().flat_map(|it| &mut it.lines) {
            if let Some(place) = layout.moved.remove(&line.place.start) {
                line.place = place;
            }
        }
        (self.length, self.is_cut_off) = (layout.length, false);
        self.wasted_bytes = bytes(&layout.gaps);
        (self.unmovable_bytes, self.blank) = (self.wasted_bytes, layout.gaps);
        Ok(())
    }

    /// Fails if another program has removed the file or changed its length.
    pub(super) fn check_file(&self) -> io::Result<()> {
        match self.folder.length(self.name)? == self.length {
            true => Ok(()),
            false => Err(io::Error::other("another program has changed the file")),
        }
    }

    pub(super) fn file(&mut self) -> io::Result<Arc<dyn OpenFile>> {
        let file = match self.file.take() {
            Some(file) => file,
            None => self.folder.open(self.name)?,
        };
        Ok(Arc::clone(self.file.insert(file)))
    }

    /// Closes the file until the next write, so that it can be replaced.
    pub(super) fn close_file(&mut self) {
        self.file = None;
    }

    /// Gives the file the name of another one, which must be closed.
    pub(super) fn rename(&mut self, name: &'static str) -> io::Result<()> {
        self.close_file();
        self.folder.rename(self.name, name)?;
        (self.name, self.has_unsynced_name) = (name, true);
        Ok(())
    }

    /// Returns the place of the bytes, without the first one, which is a line break.
    fn append(&mut self, bytes: &[u8]) -> io::Result<Place> {
        if self.is_cut_off {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let start = self.length;
        self.has_unsynced_lines = true;
        if let Err(error) = self.file()?.write_at(start, bytes) {
            if let Ok(end) = self.folder.length(self.name)
                && end > start
            {
                self.obsolete.push(start + 1..end);
                (self.length, self.is_cut_off) = (end, true);
            }
            return Err(error);
        }
        self.length += bytes.len() as u64;
        Ok(start + 1..self.length)
    }

    /// Appends [spare space](spare_space) to the last line.
    pub(super) fn append_spare_space(&mut self) -> io::Result<()> {
        let place = self.append(&spare_space::SPACES)?;
        self.blank.push(place);
        Ok(())
    }

    /// Appends the turns that the file lacks. After an error, the next call goes on with the session that has failed.
    pub(super) fn append_turns(&mut self, store: &ReplicatedStore) -> io::Result<()> {
        self.append_turns_with(store, |_| Ok(()))
    }

    /// The same, and calls `after_each` after each session.
    pub(super) fn append_turns_with(
        &mut self,
        store: &ReplicatedStore,
        mut after_each: impl FnMut(&mut Self) -> io::Result<()>,
    ) -> io::Result<()> {
        for (key, session) in store.changed_after(self.revision) {
            // A deletion may not have reached the sessions in memory yet.
            let deleted = last_deleted(&store.deletions.read(), &key, &session.turns);
            self.append_session(&key, &session, deleted)?;
            self.revision = session.revision;
            after_each(self)?;
        }
        Ok(())
    }

    /// Appends the turns of a session after `deleted` that the file lacks. After an error, its earlier lines stay.
    fn append_session(
        &mut self,
        key: &SessionKey,
        session: &Session,
        deleted: TurnId,
    ) -> io::Result<()> {
        let is_current = |line: &Line| {
            let mut ids = line.turns.iter();
            ids.all(|id| *id > deleted && session.turns.has_turn(*id))
        };
        let entry = self.sessions.get(key);
        let entry = entry.filter(|entry| entry.first_revision == session.first_revision);
        let generation = entry.map_or_else(|| random::uuid().as_u64_pair().1, |it| it.generation);
        let current = entry
            .iter()
            .flat_map(|it| &it.lines)
            .filter(|it| is_current(it));
        let stored: BTreeSet<_> = current.flat_map(|line| &line.turns).collect();
        let missing = (session.turns).select(|id| *id > deleted && !stored.contains(id));
        let mut lines = Vec::new();
        if !missing.is_empty() {
            let turns = missing.ids().collect();
            let place = self.append(&format::turns_line(key, generation, missing))?;
            lines.push(Line { place, turns });
        }
        if let Some(earlier) = self.sessions.remove(key) {
            for line in earlier.lines {
                match earlier.generation == generation && is_current(&line) {
                    true => lines.push(line),
                    false => self.obsolete.push(line.place),
                }
            }
        }
        let entry = IndexEntry {
            generation,
            first_revision: session.first_revision,
            outline: session.turns.select(|_| false),
            lines,
        };
        self.sessions.insert(key.clone(), entry);
        Ok(())
    }

    /// Makes the lines of the sessions obsolete that were evicted, have expired or were deleted.
    pub(super) fn discard_removed(&mut self, store: &ReplicatedStore) {
        let listed = store.take_removed();
        let follows_removals = mem::replace(&mut self.follows_removals, true);
        let removed: Vec<IndexEntry> = match listed.filter(|_| follows_removals) {
            Some(keys) => {
                let keys = keys.iter().filter(|key| !store.contains(key));
                keys.filter_map(|key| self.sessions.remove(&**key))
                    .collect()
            }
            None => {
                let removed = self.sessions.extract_if(|key, _| !store.contains(key));
                removed.map(|(_, entry)| entry).collect()
            }
        };
        let lines = removed.into_iter().flat_map(|entry| entry.lines);
        self.obsolete.extend(lines.map(|line| line.place));
    }

    /// Makes the lines of a session with deleted turns obsolete. This holds also if a full disk cannot take their other turns again. Returns
    /// whether they had any.
    fn discard_deleted(&mut self, key: &SessionKey, tombstones: &Tombstones) -> bool {
        let Some(entry) = self.sessions.get_mut(key) else {
            return false;
        };
        let (deleted, mut had_others) = (last_deleted(tombstones, key, &entry.outline), false);
        let has_deleted = |line: &mut Line| line.turns.iter().any(|id| *id <= deleted);
        for line in entry.lines.extract_if(.., has_deleted) {
            self.obsolete.push(line.place);
            had_others |= line.turns.iter().any(|id| *id > deleted);
        }
        had_others
    }

    /// Appends the tombstones that the file lacks, and makes their lines obsolete. Returns the tombstones that it cannot append.
    pub(super) fn append_tombstones(&mut self, store: &ReplicatedStore) -> Tombstones {
        if *store.deletions.read() == self.tombstones {
            return Tombstones::default();
        }
        let all = store.deletions.all();
        let new = self.tombstones.clone().merge(all.clone());
        if !new.is_empty() {
            // The index has the clients in memory, and a changed session may have others in the file. A removed session loses all lines anyway.
            for (key, session) in [store.find(&new), store.changed_after(self.revision)].concat() {
                if self.discard_deleted(&key, &new) {
                    self.revision = self.revision.min(session.revision - 1);
                }
            }
            let Ok(place) = self.append(&format::tombstones_line(new.clone())) else {
                return new;
            };
            self.wasted_bytes += bytes(&[place]);
        }
        self.tombstones = all;
        Tombstones::default()
    }

    /// Notes tombstones that were written to blank places.
    pub(super) fn add_tombstones(&mut self, tombstones: Tombstones) {
        self.tombstones.merge(tombstones);
    }

    /// Takes a blank place of this length, if there is one.
    pub(super) fn take_blank(&mut self, length: usize) -> Option<Place> {
        let length = length as u64;
        let blank = self
            .blank
            .iter_mut()
            .find(|it| it.end - it.start >= length)?;
        blank.start += length;
        Some(blank.start - length..blank.start)
    }

    /// If the checkpoint fails, the state of the file is unknown, and this journal must not be used again.
    pub(super) fn begin_checkpoint(&mut self) -> io::Result<Checkpoint> {
        Ok(Checkpoint {
            file: self.file()?,
            has_unsynced_lines: mem::take(&mut self.has_unsynced_lines),
            has_unsynced_name: mem::take(&mut self.has_unsynced_name),
            obsolete: mem::take(&mut self.obsolete),
            erases_cut: self.is_cut_off,
        })
    }

    pub(super) fn end_checkpoint(&mut self, checkpoint: Checkpoint) {
        self.wasted_bytes += bytes(&checkpoint.obsolete);
        self.blank.extend(checkpoint.obsolete);
        self.is_cut_off &= !checkpoint.erases_cut;
    }
}

fn bytes(places: &[Place]) -> u64 {
    places.iter().map(|place| place.end - place.start).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use astromesh_core::storage::simulation::{Fault, Files, SimulatedFolder};

    #[test]
    fn the_file_is_written_again_when_the_clock_was_set() {
        let folder = SimulatedFolder::new(Files::new(), Fault::None).shared();
        let mut journal =
            Journal::create(&folder, "a", Tombstones::default()).expect("it has room");
        let (now, day) = (clock::unix_time(), Duration::from_secs(86_400));
        for (opened, is_due) in [(now, false), (now - day, true), (now + day, true)] {
            journal.opened.1 = opened;
            assert_eq!(journal.needs_compaction(), is_due);
        }
    }
}
