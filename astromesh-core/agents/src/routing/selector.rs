//! Chooses among the nodes that suit a run equally well.

use maia::Rng;
use maia::selector::{BoundedAffinity, Candidate, RequestInfo, Selector};
use std::time::Duration;

/// The default is for runs with a session, and for runs that prefer no node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RunSelector {
    affinity: BoundedAffinity,
    takes_any_slot: bool,
}

impl RunSelector {
    /// For a chat that prefers the node with the MCP sessions of its user. Some programs send the
    /// same `user` for everybody, so it neither waits for that node nor adds to a queue of calls
    /// there: the node may have only one run more than the average.
    pub(super) fn for_chat() -> Self {
        Self {
            affinity: BoundedAffinity::new(1.0, 1.0),
            takes_any_slot: true,
        }
    }
}

impl Selector for RunSelector {
    fn select<'a>(
        &self,
        request: &RequestInfo<'_>,
        available: &[Candidate<'a>],
        rng: &mut Rng,
    ) -> Option<Candidate<'a>> {
        self.affinity.select(request, available, rng)
    }

    fn spill_delay(
        &self,
        request: &RequestInfo<'_>,
        chosen: &Candidate<'_>,
        other: &Candidate<'_>,
    ) -> Option<Duration> {
        if self.takes_any_slot {
            return Some(Duration::ZERO);
        }
        self.affinity.spill_delay(request, chosen, other)
    }
}
