//! Poison jobs: lines that end the process which runs them.
//!
//! Many lines run at once, and mostly only one of them is at fault, or none: the power was cut. So a crash does not count
//! against all of them in the same way:
//!
//! 1. After one crash, the lines that were running start again, a few at a time.
//! 2. A line that was running at two crashes runs alone on its machine.
//! 3. A line that was running at three crashes, and alone at one of them, has failed.
//!
//! Keepers tell each other the crashes, so the count does not begin again on the next machine.

use super::io::{Crash, ListId, ListState};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// After so many crashes, a line runs alone.
const ALONE_AFTER: usize = 2;

/// After so many crashes, a line has failed.
pub(crate) const MAX_CRASHES: usize = 3;

/// How many crashes are kept for one list. Another machine may report any number.
const MAX_KEPT: usize = 1_024;

/// What the crashes say about one line. The line with the most crashes is the greatest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Suspicion {
    pub(super) crashes: usize,
    was_alone: bool,
}

/// A line that was running at a crash.
#[derive(Clone, Copy, Debug)]
pub(super) struct Suspect {
    pub(super) list: ListId,
    pub(super) line: u32,
    pub(super) suspicion: Suspicion,
    pub(super) is_running: bool,
}

impl Suspicion {
    pub(super) fn is_poison(self) -> bool {
        self.crashes >= MAX_CRASHES && self.was_alone
    }

    fn must_run_alone(self) -> bool {
        self.crashes >= ALONE_AFTER && !self.is_poison()
    }
}

impl ListState {
    /// Adds the crashes of lines that have no result.
    pub(super) fn add_crashes(&mut self, crashes: impl IntoIterator<Item = Crash>) {
        for crash in crashes {
            let is_open = crash.line < self.terms.lines && self.results.get(crash.line).is_none();
            if is_open && self.end.is_none() && self.crashes.len() < MAX_KEPT {
                self.crashes.insert(crash);
            }
        }
    }

    /// The lines that were running at a crash.
    pub(super) fn suspicions(&self) -> BTreeMap<u32, Suspicion> {
        let mut lines = BTreeMap::<u32, Suspicion>::new();
        for crash in &self.crashes {
            let suspicion = lines.entry(crash.line).or_default();
            suspicion.crashes += 1;
            suspicion.was_alone |= crash.was_alone;
        }
        lines
    }
}

/// Chooses the suspects that start now, on a machine that has `places` and runs `running` lines. Also returns whether other
/// lines may start.
pub(super) fn schedule(
    mut suspects: Vec<Suspect>,
    running: usize,
    places: usize,
) -> (Vec<Suspect>, bool) {
    suspects.sort_by_key(|suspect| (Reverse(suspect.is_running), Reverse(suspect.suspicion)));
    // Such a line only gets its failure.
    let is_poison = |suspect: &&Suspect| suspect.suspicion.is_poison() && !suspect.is_running;
    let mut starting: Vec<Suspect> = suspects.iter().filter(is_poison).copied().collect();
    if let Some(alone) = suspects.iter().find(|it| it.suspicion.must_run_alone()) {
        starting.extend((running == 0).then_some(*alone));
        return (starting, false);
    }
    suspects.retain(|suspect| !suspect.suspicion.is_poison());
    // The square root keeps both numbers small: of these groups, and of the lines that run alone after the next crash.
    let group = suspects.iter().take(suspects.len().isqrt());
    let waiting = group.filter(|suspect| !suspect.is_running);
    starting.extend(waiting.take(places.saturating_sub(running)));
    (starting, true)
}
