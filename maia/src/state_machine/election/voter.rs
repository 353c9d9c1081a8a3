//! The vote of this node, which at most one candidate has at a time.

use crate::values::config::MAX_VOTE_DURATION;
use crate::values::id::NodeId;
use crate::values::process_id::ProcessId;
use crate::values::record::{Record, Timestamp};
use crate::values::time::Instant;
use std::time::Duration;

/// The candidate that has the vote of this node.
#[derive(Debug)]
pub(crate) struct Voter {
    promise: Option<Promise>,
    /// A new process does not vote while a vote of the last process on this machine may be valid.
    abstains_until: Instant,
}

#[derive(Debug)]
struct Promise {
    candidate: ProcessId,
    /// The newest record with which the candidate asked for the vote.
    claim: (Timestamp, u64),
    until: Instant,
}

impl Voter {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            promise: None,
            abstains_until: now + with_drift(MAX_VOTE_DURATION),
        }
    }

    /// The candidate that got the last vote, unless it has returned it.
    pub(crate) fn candidate(&self) -> Option<&NodeId> {
        self.promise.as_ref().map(|promise| &promise.candidate.node)
    }

    /// The candidate that has the vote at `now`.
    pub(crate) fn holder(&self, now: Instant) -> Option<&NodeId> {
        self.expires(now).and(self.candidate())
    }

    /// Whether the process that has written `record` has the vote at `now`.
    pub(crate) fn is_held_by(&self, record: &Record, now: Instant) -> bool {
        self.expires(now).is_some() && self.is_free_for(record)
    }

    /// When the vote expires, if a candidate has it at `now`.
    pub(crate) fn expires(&self, now: Instant) -> Option<Instant> {
        let until = self.promise.as_ref().map(|promise| promise.until);
        until.filter(|until| now < *until)
    }

    /// Whether this process is still too new to vote.
    pub(crate) fn abstains(&self, now: Instant) -> bool {
        now < self.abstains_until
    }

    /// Lets this process vote, because a [roll call](super::roll_call) has shown that no vote of an earlier one counts any more.
    pub(crate) fn end_abstention(&mut self) {
        self.abstains_until = Instant::START;
    }

    /// For how long a promise of `duration` counts as a vote.
    pub(crate) fn validity(&self, duration: Duration, now: Instant) -> Duration {
        if self.abstains(now) {
            Duration::ZERO
        } else {
            duration
        }
    }

    /// Ends the last vote early if `record`, the newest one of its candidate, has withdrawn the claim to leadership.
    pub(crate) fn release_if_withdrawn(&mut self, record: &Record) {
        let (incarnation, number) = claim_of(record);
        self.promise.take_if(|promise| {
            let is_later = incarnation == promise.claim.0 && number > promise.claim.1;
            is_later && !record.claims_leadership() && promise.is_for(record)
        });
    }

    /// Promises the vote to the owner of `candidate` for `duration`. False if another candidate may still have it. A process that
    /// abstains does this too, so that it follows one leader, and can answer a roll call.
    pub(crate) fn promise(&mut self, candidate: &Record, now: Instant, duration: Duration) -> bool {
        self.promise.take_if(|promise| now >= promise.until);
        if !self.is_free_for(candidate) {
            return false;
        }
        let (claim, until) = (claim_of(candidate), now + with_drift(duration));
        let promise = self.promise.get_or_insert_with(|| Promise {
            candidate: ProcessId::of(candidate),
            claim,
            until,
        });
        // The candidate still counts on an earlier vote that is longer.
        (promise.claim, promise.until) = (promise.claim.max(claim), promise.until.max(until));
        true
    }

    fn is_free_for(&self, candidate: &Record) -> bool {
        self.promise
            .as_ref()
            .is_none_or(|promise| promise.is_for(candidate))
    }
}

impl Promise {
    fn is_for(&self, record: &Record) -> bool {
        self.candidate == ProcessId::of(record)
    }
}

/// The incarnation of a record, and the version of the part that has the claim to leadership.
fn claim_of(record: &Record) -> (Timestamp, u64) {
    let number = record.ext.as_ref().map_or(0, |ext| ext.n);
    (record.version.incarnation, number)
}

/// A voter waits 5 % longer than the candidate, whose clock may be slower.
fn with_drift(duration: Duration) -> Duration {
    duration + duration / 20
}
