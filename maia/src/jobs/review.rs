//! Incremental anti-entropy: a round costs as much as the batches that need attention, however many finished ones a machine stores.
//!
//! A batch is *settled* if it has nothing to run, and its replicas have nothing to tell or give each other. Each round looks only at the
//! batches that are not. A cursor passes over all batches to find those that no longer are: slowly all the time, and quickly after a change
//! of the machines. It waits while many are unsettled, so a start or a handover never sends more than the other machines acknowledge.

use super::Jobs;
use super::list::List;
use super::peer::{Remote, SILENCE};
use super::state::{KeeperId, ListId, Storage};
use std::collections::BTreeSet;
use std::time::Duration;

/// How many batches the cursor passes in each second. With up to 30,000, that is each one in ten minutes.
const REGULAR_STEP: usize = 50;

/// How many it passes at once when the machines change. In a small store, these are all.
const FIRST_STEP: usize = 250;

/// How many it passes in each round after that, and the time between these rounds.
const URGENT_STEP: usize = 2_500;
const URGENT_INTERVAL: Duration = Duration::from_millis(20);

impl Jobs {
    /// The batches that are lost with the disk of this machine, as far as it knows: no other member has them, or not all results of a
    /// finished one.
    pub fn unreplicated(&self) -> impl ExactSizeIterator<Item = ListId> {
        self.review.only_here.iter().copied()
    }

    /// The batches that this round looks at.
    pub(super) fn lists_of_round(&mut self) -> BTreeSet<ListId> {
        let unsettled = self.review.next_unsettled();
        let others = unsettled.into_iter().chain(self.unsent.iter().copied());
        self.open_lists().chain(others).collect()
    }

    /// All batches that need attention.
    pub(super) fn unsettled_lists(&self) -> BTreeSet<ListId> {
        let others = self.review.unsettled().chain(self.unsent.iter().copied());
        self.open_lists().chain(others).collect()
    }

    /// Begins a quick pass over all batches.
    pub(super) fn review_all(&mut self) {
        self.review.hurry();
        self.advance_cursor(0, FIRST_STEP);
    }

    pub(super) fn review_regularly(&mut self) {
        if !self.review.has_waited && self.now >= self.started + SILENCE {
            self.review.has_waited = true;
            self.review.hurry();
        }
        self.advance_cursor(REGULAR_STEP, URGENT_STEP);
    }

    pub(super) fn review_urgently(&mut self) {
        self.advance_cursor(0, URGENT_STEP);
    }

    pub(super) fn schedule_review(&mut self) {
        if self.review.may_hurry() {
            self.next_round = self.next_round.min(self.last_round + URGENT_INTERVAL);
        }
    }

    /// Passes `least` batches, or up to `most` if the review is urgent.
    fn advance_cursor(&mut self, least: usize, most: usize) {
        for count in 0..most {
            if count >= least && !self.review.may_hurry() {
                return;
            }
            let (passes, next) = self.review.cursor;
            let own = self.lists.range(ListId(next)..).map(|(id, _)| *id).next();
            let offered = self.remotes.range(ListId(next)..).map(|(id, _)| *id).next();
            let id = own.into_iter().chain(offered).min();
            let after = id.and_then(|id| id.0.checked_add(1));
            self.review.cursor = after.map_or((passes + 1, 0), |after| (passes, after));
            if let Some(id) = id {
                self.review_list(id);
            } else if !self.review.is_urgent() {
                return;
            }
        }
    }

    fn review_list(&mut self, id: ListId) {
        self.forget_old_offers(id);
        self.place(id);
        let was_settled = !self.review.unsettled.contains(&id);
        self.settle(id);
        if was_settled && self.review.unsettled.contains(&id) {
            self.unsent.insert(id);
            self.tell_soon();
        }
    }

    /// Notes whether a batch needs attention, after anything about it may have changed.
    pub(super) fn settle(&mut self, id: ListId) {
        let list = self.lists.get(&id);
        if let Some(list) = list {
            self.index.mark_due(id, list);
        }
        let is_unsettled = match list {
            Some(list) => !list.is_open() && !self.is_settled(id, list),
            None => self.wants_offer(id),
        };
        let is_only_here = list.is_some_and(|list| self.is_only_here(id, list));
        if list.is_some_and(|list| !list.is_published && list.open == 0 && self.is_copied(id)) {
            (self.lists.entry(id)).and_modify(|list| list.is_published = true);
        }
        for (ids, is_member) in [
            (&mut self.review.unsettled, is_unsettled),
            (&mut self.review.only_here, is_only_here),
        ] {
            if is_member {
                ids.insert(id);
            } else {
                ids.remove(&id);
            }
        }
    }

    fn is_settled(&self, id: ListId, list: &List) -> bool {
        // When such a machine answers again or has room, all batches are reviewed.
        let is_out = |machine: KeeperId| {
            let has_none = |remote: &Remote| remote.is_known() && remote.state.is_none();
            self.peers.is_unresponsive(machine, self.now)
                || !self.machines.is_present(machine)
                    && self.remote(id, machine).is_some_and(has_none)
        };
        let waits = |machine: KeeperId| {
            self.needs_update(machine, id, list) || self.needs_heartbeat(machine, id, list)
        };
        let mut recipients = self.recipients(id, list).into_iter();
        let is_busy = recipients.any(|machine| !is_out(machine) && waits(machine))
            || self.storage == Storage::Leaving && !self.has_handed_over(id, list)
            || list.refusal.is_some() && list.state.end.is_none();
        !is_busy || self.may_be_over(&list.state.terms)
    }
}
