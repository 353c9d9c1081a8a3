//! The votes that this node has collected, and the lease that they give it.

use crate::values::id::NodeId;
use crate::values::lease::Lease;
use crate::values::message::Promise;
use crate::values::time::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What this node has done to act as the leader.
#[derive(Debug, Default)]
pub(crate) struct Campaign {
    pub(crate) ballot: Option<Ballot>,
    /// When this node asks for votes next. `None` if it is not the only leader, or waits for the answers to a new ballot.
    pub(crate) next_request: Option<Instant>,
    pub(crate) lease: Option<Lease>,
    /// The processes of the last complete [roll call](super::roll_call), which may vote. That stays true after the campaign.
    pub(crate) cleared: Roll,
    /// When this node first asked for votes in this campaign.
    pub(crate) began: Option<Instant>,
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
    /// The members that have promised their vote before the lease began, also if they abstain.
    pub(crate) promised: BTreeSet<NodeId>,
    /// The roll call that has begun in this ballot, until it is complete.
    pub(crate) roll_call: Option<RollCall>,
    /// When the last complete roll call began.
    counts_from: Instant,
}

/// Members with the numbers of their processes.
pub(crate) type Roll = BTreeMap<NodeId, u32>;

/// The answers to a [roll call](super::roll_call). Its times are on the clock of [`Campaign::time`].
#[derive(Debug)]
pub(crate) struct RollCall {
    /// The processes that this node listed when the roll call began.
    pub(crate) roll: Roll,
    began: Instant,
    /// When the promise of each process that has answered expires.
    promises: BTreeMap<NodeId, Instant>,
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
        self.began = None;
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
            promised: BTreeSet::new(),
            roll_call: None,
            counts_from: Instant::START,
        }
    }

    /// Whether answers to the request sent at `sent` count. An answer from before the last roll call may come from an ended process.
    pub(crate) fn counts_request(&self, sent: Instant) -> bool {
        sent >= self.counts_from
    }

    /// Drops all votes for the promises of a complete roll call.
    pub(crate) fn replace_votes(&mut self, call: &RollCall) {
        self.votes.clone_from(&call.promises);
        self.counts_from = call.began;
    }

    /// Counts the vote of `voter`. An answer that arrives late does not shorten a later vote.
    pub(crate) fn count(&mut self, voter: &NodeId, until: Instant) {
        let held = self.votes.entry(voter.clone()).or_insert(until);
        *held = until.max(*held);
    }
}

impl RollCall {
    pub(crate) fn new(roll: Roll, began: Instant) -> Self {
        Self {
            roll,
            began,
            promises: BTreeMap::new(),
        }
    }

    /// Counts the `promise` with which `voter` has answered the request of `sent`.
    pub(crate) fn count(&mut self, voter: &NodeId, promise: Promise, sent: Instant) {
        if self.proves_presence(voter, promise, sent) {
            let until = sent + promise.valid_for;
            let held = self.promises.entry(voter.clone()).or_insert(until);
            *held = until.max(*held);
        }
    }

    /// A process that was listed when the roll call began, and has answered a request since, ran at that moment.
    fn proves_presence(&self, voter: &NodeId, promise: Promise, sent: Instant) -> bool {
        let listed = self.roll.get(voter).copied();
        sent >= self.began && listed.is_some() && listed == promise.process
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.promises.len() == self.roll.len()
    }
}
