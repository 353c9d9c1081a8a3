//! What a node remembers of the [succession](super::succession).

use crate::values::id::NodeId;
use crate::values::time::Instant;
use std::collections::{BTreeMap, BTreeSet};

/// The state of the succession, as this node sees it.
#[derive(Debug, Default)]
pub(crate) struct Succession {
    /// This node while it claims to lead, and otherwise the candidate that has its vote. `None` in a vacancy.
    pub(super) incumbent: Option<NodeId>,
    /// When the incumbent changed last.
    pub(super) changed_at: Instant,
    /// The candidate that the rule names. `None` if this node may not lead, and so need not know.
    pub(super) favourite: Option<NodeId>,
    /// The candidates that have had their turn in this vacancy.
    pub(super) passed_over: BTreeSet<NodeId>,
    /// When the turn of the favourite ends.
    pub(super) turn_ends: Option<Instant>,
    pub(super) polling: Option<Polling>,
    /// The last answer of each member to a poll or to a request for a vote.
    pub(super) answers: BTreeMap<NodeId, Answer>,
    /// When the vote of this node expires.
    pub(super) vote_expires: Option<Instant>,
    /// When the lease for which this node has the votes begins.
    pub(super) lease_begins: Option<Instant>,
    /// When this node last lost its votes, or failed to get them.
    pub(super) failed_at: Instant,
    /// This node does not poll before this moment.
    pub(super) waits_until: Instant,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Polling {
    pub(super) began: Instant,
    pub(super) next: Instant,
}

#[derive(Debug)]
pub(super) struct Answer {
    pub(super) arrived: Instant,
    /// The candidate that the member supports; `None` if its vote is free.
    pub(super) supports: Option<NodeId>,
}

impl Succession {
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let next_poll = self.polling.map(|polling| polling.next);
        let deadlines = [
            self.turn_ends,
            next_poll,
            self.vote_expires,
            self.lease_begins,
        ];
        deadlines.into_iter().flatten().min()
    }
}
