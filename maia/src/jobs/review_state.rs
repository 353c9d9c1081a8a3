//! Where the review of the batches stands, and what it has found.

use super::state::ListId;
use std::collections::BTreeSet;

/// While so many batches are unsettled, the cursor goes on only slowly.
const MAX_UNSETTLED: usize = 500;

/// The state of the review.
#[derive(Debug, Default)]
pub(super) struct Review {
    /// The batches without lines to run that are not settled, and the offers that this machine will take.
    pub(super) unsettled: BTreeSet<ListId>,
    /// The batches that no other member has.
    pub(super) only_here: BTreeSet<ListId>,
    /// How often the cursor has passed all batches, and the smallest id that it has not passed since.
    pub(super) cursor: (u64, u128),
    /// Until the cursor is here, it goes quickly.
    urgent_until: (u64, u128),
    /// Whether the machines that did not answer after the start have had their time.
    pub(super) has_waited: bool,
}

impl Review {
    /// Has the cursor pass all batches quickly.
    pub(super) fn hurry(&mut self) {
        let (passes, id) = self.cursor;
        self.urgent_until = (passes + 1, id);
    }

    /// Whether some batches have not been looked at since the machines have changed.
    pub(super) fn is_urgent(&self) -> bool {
        self.cursor < self.urgent_until
    }

    pub(super) fn unsettled(&self) -> impl Iterator<Item = ListId> {
        self.unsettled.iter().copied()
    }

    pub(super) fn may_hurry(&self) -> bool {
        self.is_urgent() && self.unsettled.len() < MAX_UNSETTLED
    }
}
