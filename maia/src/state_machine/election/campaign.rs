//! The votes that this node has collected, and the lease that they give it.

use crate::values::id::NodeId;
use crate::values::lease::Lease;
use crate::values::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// What this node has done to act as the leader.
#[derive(Debug, Default)]
pub(crate) struct Campaign {
    pub(crate) ballot: Option<Ballot>,
    /// When this node asks for votes next. `None` if it is not the only leader, or waits for the answers to a new ballot.
    pub(crate) next_request: Option<Instant>,
    pub(crate) lease: Option<Lease>,
    /// How long the machine was suspended in all. The clocks of the voters ran in that time.
    suspended: Duration,
}

/// The votes for one term.
#[derive(Debug)]
pub(crate) struct Ballot {
    pub(crate) term: u64,
    /// When the term was proposed.
    pub(crate) began: Instant,
    /// When the vote of each member expires, on the clock of [`Campaign::time`]. A refused vote has expired.
    pub(crate) votes: BTreeMap<NodeId, Instant>,
    /// Whether a member has seen a term that is at least as high.
    pub(crate) is_outdated: bool,
}

impl Campaign {
    /// `now` on a clock that also runs while the machine is suspended.
    pub(crate) fn time(&self, now: Instant) -> Instant {
        now + self.suspended
    }

    pub(crate) fn was_suspended(&mut self, time: Duration) {
        self.suspended += time;
    }

    /// When votes are to be requested, or the lease expires.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let expires = self.lease.map(|lease| lease.expires);
        self.next_request.into_iter().chain(expires).min()
    }

    /// Gives up the lease and all votes. True if there was a ballot.
    pub(crate) fn end(&mut self) -> bool {
        (self.next_request, self.lease) = (None, None);
        self.ballot.take().is_some()
    }

    /// For how long `quorum` votes are still valid.
    pub(crate) fn remaining(&self, quorum: usize, now: Instant) -> Duration {
        let votes = self.ballot.iter().flat_map(|ballot| ballot.votes.values());
        let mut ends: Vec<Instant> = votes.copied().collect();
        match ends.len().checked_sub(quorum) {
            Some(place) => ends.select_nth_unstable(place).1.since(self.time(now)),
            None => Duration::ZERO,
        }
    }
}

impl Ballot {
    pub(crate) fn new(term: u64, began: Instant) -> Self {
        Self {
            term,
            began,
            votes: BTreeMap::new(),
            is_outdated: false,
        }
    }

    /// Counts the vote of `voter`. An answer that arrives late does not shorten a later vote.
    pub(crate) fn count(&mut self, voter: &NodeId, until: Instant) {
        let held = self.votes.entry(voter.clone()).or_insert(until);
        *held = until.max(*held);
    }
}
