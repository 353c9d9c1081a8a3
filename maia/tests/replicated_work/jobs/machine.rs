//! A simulated machine that keeps lists.

use maia::Instant;
use maia::jobs::{Attempts, End, Jobs, KeeperId, ListId, ResultId, Terms};
use std::collections::{BTreeMap, BTreeSet};

/// The text of a result. Each attempt gives another one.
pub(super) type Text = u64;

/// What the machine has written, and keeps in a crash.
#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    pub(super) lists: BTreeMap<ListId, Terms>,
    pub(super) ends: BTreeMap<ListId, End>,
    pub(super) results: BTreeMap<(ListId, u32), (ResultId, Text)>,
    pub(super) attempts: BTreeMap<ListId, Attempts>,
    /// The lists of which this machine has begun a request.
    pub(super) begun: BTreeSet<ListId>,
}

/// One thing that is written.
#[derive(Clone, Debug)]
pub(super) enum Record {
    List(ListId, Terms),
    End(ListId, End),
    Result(ListId, u32, ResultId, Text),
}

#[derive(Debug)]
pub(super) struct Machine {
    pub(super) id: KeeperId,
    pub(super) disk: Disk,
    /// A copy of the disk, which may be restored.
    pub(super) backup: Disk,
    /// `None` while it is off.
    pub(super) jobs: Option<Jobs>,
    /// How often it has started. What an earlier process had begun has no effect.
    pub(super) starts: u64,
    pub(super) has_room: bool,
    pub(super) is_drained: bool,
    /// How many milliseconds its clock is wrong.
    pub(super) clock_error: i64,
    /// Whether it hands its replicas over, or has done so and stopped.
    pub(super) is_leaving: bool,
    /// From when on it is in the mesh.
    pub(super) joins_at: Instant,
    /// Its member list, and when it last reached each other machine.
    pub(super) members: BTreeSet<KeeperId>,
    pub(super) reached: BTreeMap<KeeperId, Instant>,
}

impl Machine {
    pub(super) fn new(id: u64) -> Self {
        Self {
            id: KeeperId(id),
            disk: Disk::default(),
            backup: Disk::default(),
            jobs: None,
            starts: 0,
            has_room: true,
            is_drained: false,
            clock_error: 0,
            is_leaving: false,
            joins_at: Instant::START,
            members: BTreeSet::new(),
            reached: BTreeMap::new(),
        }
    }
}

impl Disk {
    pub(super) fn write(&mut self, record: &Record) {
        match record {
            Record::List(list, terms) => {
                self.lists.insert(*list, terms.clone());
            }
            Record::End(list, end) => {
                let known = self.ends.entry(*list).or_insert(*end);
                *known = (*known).max(*end);
                if *end == End::Deleted {
                    self.results.retain(|(of, _), _| of != list);
                }
            }
            Record::Result(list, line, result, text) => {
                let is_kept =
                    self.lists.contains_key(list) && self.ends.get(list) != Some(&End::Deleted);
                let place = (*list, *line);
                let known = self.results.get(&place).map(|(known, _)| *known);
                if is_kept && known.is_none_or(|known| *result < known) {
                    self.results.insert(place, (*result, *text));
                }
            }
        }
    }

    pub(super) fn remove(&mut self, list: ListId) {
        self.lists.remove(&list);
        self.ends.remove(&list);
        self.attempts.remove(&list);
        self.results.retain(|(of, _), _| *of != list);
    }

    /// The results of a list.
    pub(super) fn results_of(&self, list: ListId) -> Vec<(u32, ResultId, Text)> {
        let results = self.results.range((list, 0)..=(list, u32::MAX));
        let results = results.map(|((_, line), (result, text))| (*line, *result, *text));
        results.collect()
    }
}
