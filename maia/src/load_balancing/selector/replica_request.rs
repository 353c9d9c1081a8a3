//! Reports the outcome of a request to the replica that it was sent to.

use crate::load_balancing::selector::health::{Health, Outcome};
use crate::load_balancing::selector::load::MemberLoad;
use crate::load_balancing::selector::replicas::{Ending, Placement, Replicas, Sent};
use crate::values::id::NodeId;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A request whose outcome counts for one member and one kind of request. [`Selection::begin`] makes it.
///
/// Only the first outcome counts. If this is dropped without one, the member has not answered: it waits for its next
/// [turn](crate::selector::Turn), but is not ejected.
///
/// [`Selection::begin`]: crate::selector::Selection::begin
#[derive(Debug)]
#[must_use = "the request counts as unanswered when this is dropped"]
pub struct ReplicaRequest {
    replicas: Arc<Replicas>,
    member: NodeId,
    load: Arc<MemberLoad>,
    sent: Sent,
    has_ended: AtomicBool,
}

impl ReplicaRequest {
    pub(super) fn new(
        replicas: &Arc<Replicas>,
        member: &NodeId,
        load: &Arc<MemberLoad>,
        placement: Placement,
    ) -> Self {
        Self {
            sent: replicas.begin(member, placement),
            replicas: Arc::clone(replicas),
            member: member.clone(),
            load: Arc::clone(load),
            has_ended: AtomicBool::new(false),
        }
    }

    /// The answer has begun, so the member is reachable. Call this if you report the outcome only when a long answer has ended: until
    /// then, a member that was unreachable would get no other request.
    pub fn responded(&self) {
        if self.load.is_delayed() || self.load.health() != Health::Healthy {
            self.load.replica_answered(Outcome::Ignored, None);
        }
    }

    /// The request ended with this outcome.
    pub fn answered(&self, outcome: Outcome) {
        if self.end(Ending::Outcome(outcome, None)) {
            self.load.replica_answered(outcome, None);
        }
    }

    /// Like [`Outcome::Success`] with this `latency`, for a request that took the `rest` of its time for something else, such as a long
    /// stream. The member counts as slow only if its latency makes the whole request take much longer.
    pub fn completed(&self, latency: Duration, rest: Duration) {
        if self.end(Ending::Completed { latency, rest }) {
            self.load.replica_answered(Outcome::Success(latency), None);
        }
    }

    /// The request ended with [`Outcome::Failure`], for a reason that [`ReplicaStatus`](crate::selector::ReplicaStatus) repeats.
    pub fn failed(&self, reason: &str) {
        if self.end(Ending::Outcome(Outcome::Failure, Some(reason))) {
            self.load.replica_answered(Outcome::Failure, Some(reason));
        }
    }

    /// The member refused the request, for example with the status 401, 404 or 429. The request may be at fault, or the member. It is
    /// ejected only if it keeps refusing requests while other members accept them.
    pub fn refused(&self, reason: &str) {
        if self.end(Ending::Refused(reason)) {
            self.load.replica_answered(Outcome::Ignored, None);
        }
    }

    /// The request says nothing about the replica, for example because the connection failed. Report that with
    /// [`MemberLoad::connection_failed`].
    pub fn cancel(&self) {
        self.end(Ending::Outcome(Outcome::Ignored, None));
    }

    /// Returns whether this is the first outcome.
    fn end(&self, ending: Ending<'_>) -> bool {
        let is_first = !self.has_ended.swap(true, Ordering::Relaxed);
        if is_first {
            self.replicas.end(&self.member, &self.sent, ending);
        }
        is_first
    }
}

impl Drop for ReplicaRequest {
    fn drop(&mut self) {
        self.end(Ending::Unanswered);
    }
}
