//! The files of the spool: `message-NUMBER-RUN.json`, or `message-NUMBER-RUN.resumed.json` while a second process runs the message.
//!
//! A file is written once, before its message is acknowledged. So a file that a crash has left incomplete is simply removed. All
//! functions block.

use crate::channels::message::Message;
use astromesh_core::storage::Problems;
use astromesh_core::storage::disk::{Folder, OpenFile};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io::{self, Read};
use std::mem;
use std::sync::Arc;

const PREFIX: &str = "message-";
const ENDING: &str = ".json";
const RESUMED_ENDING: &str = ".resumed.json";

/// A message in the spool.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    /// It orders the messages.
    pub(super) number: u64,
    pub(crate) message: Arc<Message>,
    /// Whether a second process has begun to run it.
    pub(crate) is_resumed: bool,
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
    files: HashMap<String, MessageFile>,
    /// The names of files to remove.
    obsolete: Vec<String>,
    has_unsynced_names: bool,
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
    fn file_name(&self) -> String {
        let ending = if self.is_resumed {
            RESUMED_ENDING
        } else {
            ENDING
        };
        format!("{PREFIX}{}-{}{ending}", self.number, self.message.run_id)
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
        for name in names {
            let Some(number) = number(&name) else {
                continue;
            };
            let path = folder.path(&name);
            match read(&**folder, &name) {
                Ok(Content::Whole(message)) => {
                    let is_resumed = name.ends_with(RESUMED_ENDING);
                    let file = MessageFile {
                        name,
                        unsynced: None,
                    };
                    state.files.insert(message.run_id.clone(), file);
                    entries.push(Entry {
                        number,
                        message,
                        is_resumed,
                    });
                }
                Ok(Content::Incomplete) => {
                    log::warn!(
                        "{} is removed, because it has no whole message",
                        path.display()
                    );
                    state.obsolete.push(name);
                }
                Ok(Content::Damaged(cause)) => {
                    // The problems have the error.
                    drop(problems.set_aside(&**folder, &name, "a message of a channel", &cause));
                }
                // The next start may be able to answer its message.
                Err(error) => problems.add_unreadable(path, error),
            }
        }
        entries.sort_by_key(|entry| entry.number);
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
        let removed = state
            .files
            .extract_if(|run_id, _| !entries.contains_key(run_id));
        state.obsolete.extend(removed.map(|(_, file)| file.name));
        // First, because it makes room.
        let removed = self.remove_obsolete(state);
        let mut failure = removed.as_ref().err().map(ToString::to_string);
        for entry in entries.values() {
            if let Err(error) = self.write_entry(state, entry) {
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

    fn write_entry(&self, state: &mut State, entry: &Entry) -> io::Result<()> {
        let (name, run_id) = (entry.file_name(), &entry.message.run_id);
        if let Some(file) = state.files.get_mut(run_id) {
            if entry.is_resumed != file.name.ends_with(RESUMED_ENDING) {
                self.folder.rename(&file.name, &name)?;
                (file.name, state.has_unsynced_names) = (name, true);
            }
            return Ok(());
        }
        let text = serde_json::to_vec(&*entry.message)?;
        let file = self.folder.create(&name)?;
        if let Err(error) = file.write_at(0, &text) {
            state.obsolete.push(name);
            return Err(error);
        }
        let unsynced = Some(file);
        state
            .files
            .insert(run_id.clone(), MessageFile { name, unsynced });
        state.has_unsynced_names = true;
        Ok(())
    }

    /// Makes the writes durable. What fails is tried again by the next call.
    pub(super) fn sync(&self) {
        let mut state = self.state.lock();
        let files = state.files.iter();
        let files =
            files.filter_map(|(run_id, file)| Some((run_id.clone(), file.unsynced.clone()?)));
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
                for (run_id, _) in files {
                    state
                        .files
                        .entry(run_id)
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

/// The number in the name of a message's file. `None` for any other file.
fn number(name: &str) -> Option<u64> {
    let (number, _) = name.strip_circumfix(PREFIX, ENDING)?.split_once('-')?;
    number.parse().ok()
}

/// What the file of a message has.
enum Content {
    Whole(Arc<Message>),
    /// What a crash leaves: the beginning of the text, or zeros in place of some pages.
    Incomplete,
    Damaged(String),
}

fn read(folder: &dyn Folder, name: &str) -> io::Result<Content> {
    let mut bytes = Vec::new();
    folder.read(name)?.read_to_end(&mut bytes)?;
    Ok(match serde_json::from_slice(&bytes) {
        Ok(message) => Content::Whole(message),
        Err(error) if error.is_eof() || bytes.contains(&0) => Content::Incomplete,
        Err(error) => Content::Damaged(error.to_string()),
    })
}
