//! The files of the spool: `message-NUMBER-RUN.json`, or `message-NUMBER-RUN.resumed.json` while a second process runs the message,
//! or `message-NUMBER-RUN.postponed.json` if its process stops, and has not begun it.
//! An answer that waits is beside it, in `message-NUMBER-RUN.answer.json`. Release 0.2.0 removes that file, and runs the message again
//! if that is safe.
//!
//! Each file is written once, and a message is acknowledged only after its write. So a file that a crash has left incomplete is removed.
//! All functions block.

use crate::channels::message::Message;
use crate::channels::spool::answer::Answer;
use astromesh_core::storage::Problems;
use astromesh_core::storage::disk::{Folder, OpenFile};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::io::{self, Read};
use std::mem;
use std::sync::Arc;

const PREFIX: &str = "message-";
const ENDING: &str = ".json";
const RESUMED_ENDING: &str = ".resumed.json";
const POSTPONED_ENDING: &str = ".postponed.json";
const ANSWER_ENDING: &str = ".answer.json";

/// A message in the spool.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    /// It orders the messages.
    pub(super) number: u64,
    pub(crate) message: Arc<Message>,
    pub(crate) stage: Stage,
    /// Set while its answer waits for the callback.
    pub(crate) answer: Option<Answer>,
}

/// How far the run of a message has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It has not begun. Its file does not say so, because it begins also if the disk is frozen.
    Waiting,
    /// It has not begun, and its file says so, because its process stops.
    Postponed,
    /// It may have begun.
    Begun,
    /// A second process may have begun it again.
    Resumed,
}

#[derive(Debug)]
pub(super) struct MessageFiles {
    folder: Arc<dyn Folder>,
    /// It is locked during writes, but not during syncs.
    state: Mutex<State>,
    /// They have their own lock, because `state` stays locked while a write hangs.
    failures: Mutex<Failures>,
}

#[derive(Debug, Default)]
struct State {
    /// By the id of the run.
    files: HashMap<(String, Part), MessageFile>,
    /// The names of files to remove.
    obsolete: Vec<String>,
    has_unsynced_names: bool,
}

/// Which of its two files a message has. They are removed in this order, because a message without its answer runs again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Part {
    Message,
    Answer,
}

#[derive(Debug)]
struct MessageFile {
    name: String,
    unsynced: Option<Arc<dyn OpenFile>>,
}

#[derive(Debug, Default)]
struct Failures {
    write: Option<String>,
    sync: Option<String>,
}

impl Entry {
    /// The room that it takes while its answer waits.
    pub(super) fn waiting_bytes(&self) -> usize {
        let answer = self.answer.as_ref();
        answer.map_or(0, |answer| self.message.bytes() + answer.json().len())
    }

    fn file_name(&self, part: Part) -> String {
        let ending = match (part, self.stage) {
            (Part::Answer, _) => ANSWER_ENDING,
            (Part::Message, Stage::Waiting | Stage::Begun) => ENDING,
            (Part::Message, Stage::Postponed) => POSTPONED_ENDING,
            (Part::Message, Stage::Resumed) => RESUMED_ENDING,
        };
        format!("{PREFIX}{}-{}{ending}", self.number, self.message.run_id)
    }

    fn has(&self, part: Part) -> bool {
        part == Part::Message || self.answer.is_some()
    }
}

impl State {
    /// Reads a file of an earlier process. `None` if it cannot be used.
    fn read<T>(
        &mut self,
        folder: &dyn Folder,
        name: &str,
        parse: impl Fn(&[u8]) -> serde_json::Result<T>,
        problems: &Problems,
    ) -> Option<T> {
        let (path, mut bytes) = (folder.path(name), Vec::new());
        let read = folder
            .read(name)
            .and_then(|mut file| file.read_to_end(&mut bytes));
        let cause = match read.map(|_| parse(&bytes)) {
            Ok(Ok(content)) => return Some(content),
            // What a crash leaves: the beginning of the text, or zeros in place of some pages.
            Ok(Err(error)) if error.is_eof() || bytes.contains(&0) => {
                log::warn!(
                    "{} is removed, because it has no whole message",
                    path.display()
                );
                self.obsolete.push(name.to_owned());
                return None;
            }
            Ok(Err(error)) => error.to_string(),
            // Its message gets another answer, which needs that name.
            Err(error) if name.ends_with(ANSWER_ENDING) => error.to_string(),
            // The next start may be able to answer its message.
            Err(error) => {
                problems.add_unreadable(path, error);
                return None;
            }
        };
        // The problems have the error.
        drop(problems.set_aside(folder, name, "a message of a channel", &cause));
        None
    }

    fn add_stored(&mut self, entry: &Entry, part: Part, name: String) {
        let (key, unsynced) = ((entry.message.run_id.clone(), part), None);
        // A copy of a message may have come while the file of the first one could not be removed.
        let earlier = self.files.insert(key, MessageFile { name, unsynced });
        self.obsolete.extend(earlier.map(|file| file.name));
    }
}

impl MessageFiles {
    /// Returns the messages in the folder too, the oldest first.
    pub(super) fn open(folder: &Arc<dyn Folder>, problems: &Problems) -> (Self, Vec<Entry>) {
        let (mut state, mut entries) = (State::default(), Vec::new());
        let names = folder.list().unwrap_or_else(|error| {
            problems.add_unreadable(folder.path(""), error);
            Vec::new()
        });
        let names = names
            .into_iter()
            .filter_map(|name| Some((number(&name)?, name)));
        let (mut answers, messages): (BTreeSet<_>, BTreeSet<_>) =
            names.partition(|(_, name)| name.ends_with(ANSWER_ENDING));
        for (number, name) in messages {
            let Some(message) = state.read(
                &**folder,
                &name,
                |json| serde_json::from_slice(json),
                problems,
            ) else {
                continue;
            };
            let mut entry = Entry {
                number,
                message,
                stage: stage(&name),
                answer: None,
            };
            state.add_stored(&entry, Part::Message, name);
            if let Some((_, name)) = answers.take(&(number, entry.file_name(Part::Answer)))
                && let Some(answer) = state.read(&**folder, &name, Answer::parse, problems)
            {
                entry.answer = Some(answer);
                state.add_stored(&entry, Part::Answer, name);
            }
            entries.push(entry);
        }
        state
            .obsolete
            .extend(answers.into_iter().map(|(_, name)| name));
        let files = Self {
            folder: Arc::clone(folder),
            state: Mutex::new(state),
            failures: Mutex::default(),
        };
        (files, entries)
    }

    /// Removes, renames and writes files, so that each of the `entries` has one and no other is left.
    ///
    /// # Errors
    /// If the file of a removed message stays. [`failure`](Self::failure) has the other errors too.
    pub(super) fn write(&self, entries: impl FnOnce() -> HashMap<String, Entry>) -> io::Result<()> {
        let state = &mut *self.state.lock();
        // With a list from before the lock, this could write a message again that was deleted meanwhile.
        let entries = entries();
        let is_needed = |(run_id, part): &(String, Part)| {
            entries.get(run_id).is_some_and(|entry| entry.has(*part))
        };
        let mut removed = Vec::from_iter(state.files.extract_if(|key, _| !is_needed(key)));
        removed.sort_by_key(|((_, part), _)| *part);
        state
            .obsolete
            .extend(removed.into_iter().map(|(_, file)| file.name));
        // First, because it makes room.
        let removed = self.remove_obsolete(state);
        let mut failure = removed.as_ref().err().map(ToString::to_string);
        for entry in entries.values() {
            let mut parts = [Part::Message, Part::Answer]
                .into_iter()
                .filter(|it| entry.has(*it));
            if let Err(error) = parts.try_for_each(|part| self.write_part(state, entry, part)) {
                failure = Some(error.to_string());
            }
        }
        self.failures.lock().write = failure;
        removed
    }

    fn remove_obsolete(&self, state: &mut State) -> io::Result<()> {
        let mut result = Ok(());
        for name in mem::take(&mut state.obsolete) {
            state.has_unsynced_names = true;
            if let Err(error) = self.folder.remove(&name) {
                let path = self.folder.path(&name);
                result = Err(io::Error::other(format!("{}: {error}", path.display())));
                state.obsolete.push(name);
            }
        }
        result
    }

    fn write_part(&self, state: &mut State, entry: &Entry, part: Part) -> io::Result<()> {
        let (name, key) = (entry.file_name(part), (entry.message.run_id.clone(), part));
        if let Some(file) = state.files.get_mut(&key) {
            if file.name != name {
                self.folder.rename(&file.name, &name)?;
                (file.name, state.has_unsynced_names) = (name, true);
            }
            return Ok(());
        }
        let text = match (part, &entry.answer) {
            (Part::Answer, Some(answer)) => answer.json(),
            _ => serde_json::to_vec(&*entry.message)?.into(),
        };
        let file = self.folder.create(&name)?;
        if let Err(error) = file.write_at(0, &text) {
            state.obsolete.push(name);
            return Err(error);
        }
        let unsynced = Some(file);
        state.files.insert(key, MessageFile { name, unsynced });
        state.has_unsynced_names = true;
        Ok(())
    }

    /// Makes the writes durable. What fails is tried again by the next call.
    pub(super) fn sync(&self) {
        let mut state = self.state.lock();
        let files = state.files.iter();
        let files = files.filter_map(|(key, file)| Some((key.clone(), file.unsynced.clone()?)));
        let (files, has_names) = (
            Vec::from_iter(files),
            mem::take(&mut state.has_unsynced_names),
        );
        drop(state);
        let mut synced = files.iter().try_for_each(|(_, file)| file.sync());
        if has_names {
            synced = synced.and_then(|()| self.folder.sync());
        }
        let mut state = self.state.lock();
        match &synced {
            Ok(()) => {
                for (key, _) in files {
                    state
                        .files
                        .entry(key)
                        .and_modify(|file| file.unsynced = None);
                }
            }
            Err(_) => state.has_unsynced_names |= has_names,
        }
        self.failures.lock().sync = synced.err().map(|error| error.to_string());
    }

    /// Why the last write or the last sync has failed.
    pub(super) fn failure(&self) -> Option<String> {
        let failures = self.failures.lock();
        failures.write.clone().or_else(|| failures.sync.clone())
    }
}

fn stage(file_name: &str) -> Stage {
    if file_name.ends_with(RESUMED_ENDING) {
        Stage::Resumed
    } else if file_name.ends_with(POSTPONED_ENDING) {
        Stage::Postponed
    } else {
        Stage::Begun
    }
}

/// The number in the name of a message's file. `None` for any other file.
fn number(name: &str) -> Option<u64> {
    let (number, _) = name.strip_circumfix(PREFIX, ENDING)?.split_once('-')?;
    number.parse().ok()
}
