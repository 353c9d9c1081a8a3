//! Admission: whether a client gets an id for its new batch.
//!
//! A batch is accepted when a second machine has it. One copy is enough only if no other machine could store it: there is none, or each has
//! said that it is full or leaves. A machine that has merely stopped answering may go on without this one, so the batch is then refused.
//! The copy of a machine that leaves does not count at all.

use super::Jobs;
use super::list::List;
use super::placement::MIN_PRESENT;
use super::state::{KeeperId, ListId, Refusal, Storage, Terms};

/// From so many stored lists on, a machine refuses new ones. Deleted lists count until their end dates, because each takes memory.
pub const MAX_OBJECTS: usize = 200_000;

/// From so many lists with lines to run on, a machine refuses new ones. Each of them costs time in each round.
pub const MAX_UNFINISHED: usize = 10_000;

/// What the client of a new list is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Nothing yet.
    Pending,
    /// It may rely on the list.
    Accepted,
    /// The list is deleted, and this machine has run none of it.
    Rejected(Refusal),
}

impl Jobs {
    /// Checks whether a new list could be accepted now. `has_suspects` says whether the member list has further machines that have stopped
    /// answering.
    pub fn check_admission(&self, has_suspects: bool) -> Result<(), Refusal> {
        let is_alone = self.machines.is_last(self.me);
        if self.lists.len() >= MAX_OBJECTS {
            Err(Refusal::TooManyObjects)
        } else if self.open.len() >= MAX_UNFINISHED {
            Err(Refusal::TooManyUnfinished)
        } else if is_alone && self.storage == Storage::Leaving {
            Err(Refusal::Leaving)
        } else if is_alone && (has_suspects || self.has_unresponsive_member()) {
            Err(Refusal::NoReplica)
        } else {
            Ok(())
        }
    }

    /// What the client of a list is told.
    pub fn admission(&self, id: ListId) -> Admission {
        match self.lists.get(&id).map(|list| list.refusal) {
            None => Admission::Rejected(Refusal::Expired),
            Some(Some(refusal)) => Admission::Rejected(refusal),
            Some(None) if self.pending.contains_key(&id) => Admission::Pending,
            Some(None) => Admission::Accepted,
        }
    }

    pub(super) fn submit(&mut self, id: ListId, terms: Terms) {
        // A machine that was a member when the list was checked may have fallen silent while it was written.
        let mut expected = self.choose_replicas(id, &terms);
        expected.retain(|machine| self.machines.is_present(*machine));
        expected.extend(&terms.keepers);
        expected.retain(|machine| *machine != self.me);
        self.pending.insert(id, expected);
        self.add_list(id, terms);
        (self.lists.entry(id)).and_modify(|list| list.is_submitted = true);
    }

    pub(super) fn decide_admissions(&mut self) {
        let decided = self.pending.iter().filter_map(|(id, expected)| {
            let verdict = self.judge(*id, self.lists.get(id)?, expected);
            (verdict != Admission::Pending).then_some((*id, verdict))
        });
        for (id, verdict) in decided.collect::<Vec<_>>() {
            if let Admission::Rejected(refusal) = verdict {
                self.reject(id, refusal);
            } else {
                self.pending.remove(&id);
                self.settle(id);
            }
        }
    }

    fn judge(&self, id: ListId, list: &List, expected: &[KeeperId]) -> Admission {
        let is_leaving = self.storage == Storage::Leaving;
        let storage_of = |machine: KeeperId| self.peers.status(machine).map(|it| it.storage);
        let holders = self.living_replicas(id);
        let holders = holders.filter(|(machine, _)| storage_of(*machine) != Some(Storage::Leaving));
        let possible = self.other_replicas(list).count();
        let needed = if is_leaving {
            possible.clamp(1, MIN_PRESENT)
        } else {
            1
        };
        let has_declined =
            |it: &KeeperId| storage_of(*it).is_some_and(|it| it != Storage::Available);
        if holders.count() >= needed {
            Admission::Accepted
        } else if possible > 0 && self.may_be_over(&list.state.terms) {
            Admission::Rejected(Refusal::Expired)
        } else if possible > 0 {
            Admission::Pending
        } else if is_leaving {
            Admission::Rejected(Refusal::Leaving)
        } else if expected.iter().all(has_declined) && !self.has_unresponsive_member() {
            Admission::Accepted
        } else {
            Admission::Rejected(Refusal::NoReplica)
        }
    }

    /// Whether a client has sent a list while this machine was leaving. Its admission is its handover.
    pub(super) fn is_passed_on(&self, list: &List) -> bool {
        self.storage == Storage::Leaving && list.is_submitted && list.added_at >= self.left_at
    }

    /// Has a list deleted whose client gets an error.
    pub(super) fn reject(&mut self, id: ListId, refusal: Refusal) {
        self.pending.remove(&id);
        if let Some(list) = self.lists.get_mut(&id) {
            list.refusal = Some(refusal);
        }
        self.copy(id);
    }

    fn has_unresponsive_member(&self) -> bool {
        let mut members = self.machines.members.iter();
        members.any(|machine| self.peers.is_unresponsive(*machine, self.now))
    }
}
