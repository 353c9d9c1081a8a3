//! What the scheduler keeps between inputs, so that an input does not cost time for each open list.

use super::list::List;
use super::state::{KeeperId, ListId};
use crate::values::time::UnixTime;
use std::collections::{BTreeMap, BTreeSet};

/// Subsets and counts of the open lists. Sets with end dates have the oldest list first.
#[derive(Debug, Default)]
pub(super) struct ScheduleIndex {
    /// The lists to examine at the next input: they have changed, or wait to start a request.
    pub(super) due: BTreeSet<(UnixTime, ListId)>,
    /// The lists whose requests this machine starts.
    pub(super) own: BTreeSet<ListId>,
    /// With a concurrency limit, the jobs that no machine has claimed.
    pub(super) unclaimed: BTreeSet<(UnixTime, ListId)>,
    /// The number of claims in all lists.
    pub(super) claims: usize,
    /// How often a list was examined.
    pub(super) examinations: u64,
    /// The lists, grouped by their first replica.
    by_first_replica: BTreeMap<KeeperId, BTreeSet<ListId>>,
}

impl ScheduleIndex {
    /// Has a list examined at the next input, if it is open.
    pub(super) fn mark_due(&mut self, id: ListId, list: &List) {
        if list.is_open() {
            self.due.insert((list.state.terms.ends, id));
        }
    }

    /// Removes a list that is closed or gone.
    pub(super) fn remove(&mut self, id: ListId, list: &List) {
        let key = (list.state.terms.ends, id);
        self.due.remove(&key);
        self.unclaimed.remove(&key);
        self.own.remove(&id);
        self.remove_placement(id, list);
    }

    pub(super) fn add_placement(&mut self, id: ListId, list: &List) {
        if !list.is_open() {
            return;
        }
        if let Some(first) = list.replicas.first() {
            self.by_first_replica.entry(*first).or_default().insert(id);
        }
    }

    pub(super) fn remove_placement(&mut self, id: ListId, list: &List) {
        let Some(first) = list.replicas.first() else {
            return;
        };
        if let Some(lists) = self.by_first_replica.get_mut(first) {
            lists.remove(&id);
            if lists.is_empty() {
                self.by_first_replica.remove(first);
            }
        }
    }

    /// The number of lists whose first replica is `machine`.
    pub(super) fn count_placed_at(&self, machine: KeeperId) -> usize {
        self.by_first_replica.get(&machine).map_or(0, BTreeSet::len)
    }
}
