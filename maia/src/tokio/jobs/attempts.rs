//! Finds out which jobs were running when a process crashed: each attempt is noted on the disk until it ends.

use super::folder::{Attempt, Folder, Kind, join};
use crate::jobs::{Crash, Input, Jobs as Lists, ListId, RunId};
use crate::time::Instant;
use std::collections::BTreeMap;

/// An attempt of this process. It ends when this is dropped, which does not happen in a crash.
#[derive(Debug)]
pub(super) struct RunningAttempt<'a> {
    folder: &'a Folder,
    id: ListId,
    attempt: Attempt,
}

impl<'a> RunningAttempt<'a> {
    pub(super) fn begin(folder: &'a Folder, id: ListId, run: RunId, crashes: Vec<Crash>) -> Self {
        let run = Some(run);
        let attempt = Attempt { run, crashes };
        // With a full disk, the job runs all the same, and a crash is not counted.
        drop(folder.note_attempt(id, &attempt));
        Self {
            folder,
            id,
            attempt,
        }
    }
}

impl Drop for RunningAttempt<'_> {
    fn drop(&mut self) {
        self.attempt.run = None;
        drop(self.folder.note_attempt(self.id, &self.attempt));
    }
}

/// Tells `lists` of the crashes in `attempts`, which a new process has read from `folder`. An attempt that has not ended is another crash.
pub(super) fn count_crashes(
    folder: &Folder,
    attempts: BTreeMap<ListId, Attempt>,
    lists: &mut Lists,
    now: Instant,
) {
    let mut begun = BTreeMap::<RunId, Vec<(ListId, u32)>>::new();
    for (id, attempt) in attempts {
        if let Some(run) = attempt.run {
            begun.entry(run).or_default().push((id, 0));
        }
        drop(lists.handle(now, Input::Crashes(id, attempt.crashes)));
    }
    for (run, begun) in begun {
        for (id, crash) in lists.blame(run, &begun) {
            drop(lists.handle(now, Input::Crashes(id, vec![crash])));
        }
        for (id, _) in begun {
            let crashes = crashes_of(lists, id);
            let ended = Attempt { run: None, crashes };
            // If this fails, the next process counts the same crash, and not another one.
            drop(join(&ended, &[]).and_then(|bytes| folder.store(id, Kind::Attempt, &bytes)));
        }
    }
}

/// The crashes that this member knows of a job.
pub(super) fn crashes_of(lists: &Lists, id: ListId) -> Vec<Crash> {
    let crashes = lists.get(id).into_iter().flat_map(|list| &list.crashes);
    crashes.copied().collect()
}
