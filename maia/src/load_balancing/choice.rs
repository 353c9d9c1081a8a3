//! The least busy member for the next request.

use crate::load_balancing::selector::{
    Candidate, Outcome, QueueKey, ReplicaRequest, RequestGuard, RequestInfo, Reservation,
    RoutingTable, Selection, Selector, WaitingList,
};
use crate::values::clock::ReadClock;
use crate::values::id::Label;
use crate::values::membership::Membership;
use crate::values::rng::Rng;
use crate::values::time::Instant;
use crate::values::view::{Capability, Member};
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The members for one request, in the order of the [`Selector`]. Made by [`Handle::choose`](crate::Handle::choose) and [`Balancer::choose`](crate::Balancer::choose).
pub struct Choices<'a> {
    source: &'a dyn CandidateSource,
    wanted: Wanted<'a>,
    request: RequestInfo<'a>,
    selection: Selection<Arc<dyn Selector>>,
}

/// Where [`Choices`] finds members, with their load and health.
pub(crate) trait CandidateSource: Send + Sync {
    fn members(&self) -> &dyn Membership;

    /// The routing table of the current members.
    fn routing(&self) -> &RoutingTable;

    fn clock(&self) -> ReadClock;

    /// The random numbers for one request.
    fn rng(&self) -> Rng;

    /// Whether the members come from a node that has stopped without leaving.
    #[cfg(feature = "tokio")]
    fn is_frozen(&self) -> bool {
        false
    }
}

/// What the members must have.
#[derive(Debug)]
enum Wanted<'a> {
    Capability(Capability<'a>),
    /// A service, by a name that need not be valid.
    Service(Option<Label>),
}

/// A member that was chosen for a request. The request counts as in flight until this is dropped.
///
/// Say how it went, so that members that fail or are slow get fewer requests: [`Choice::answered`], [`Choice::failed`],
/// [`Choice::rejected`] or [`Choice::unreachable`]. Otherwise it counts as given up. An unreachable member is avoided for all its services
/// and agents; the other outcomes count only for the one that was asked for.
#[must_use = "the request counts as finished when this is dropped"]
pub struct Choice {
    member: Member,
    request: RequestGuard,
    replica: ReplicaRequest,
    now: ReadClock,
    start: Instant,
    has_ended: AtomicBool,
    may_decline: bool,
}

impl<'a> Choices<'a> {
    pub(crate) fn new(
        source: &'a dyn CandidateSource,
        selector: &Arc<dyn Selector>,
        capability: Capability<'a>,
    ) -> Self {
        Self::for_wanted(source, selector, Wanted::Capability(capability))
    }

    pub(crate) fn for_service(
        source: &'a dyn CandidateSource,
        selector: &Arc<dyn Selector>,
        name: &str,
    ) -> Self {
        Self::for_wanted(source, selector, Wanted::Service(Label::new(name).ok()))
    }

    fn for_wanted(
        source: &'a dyn CandidateSource,
        selector: &Arc<dyn Selector>,
        wanted: Wanted<'a>,
    ) -> Self {
        Self {
            source,
            wanted,
            request: RequestInfo::default(),
            selection: Selection::new(Arc::clone(selector), source.rng()),
        }
    }

    /// Prefers the same member for all requests with this key, such as a customer or a conversation, unless it is much busier
    /// than the others.
    #[must_use]
    pub fn for_key(mut self, key: &'a str) -> Self {
        self.request.affinity_key = Some(key);
        self
    }

    /// See [`Selection::expecting_members`].
    #[cfg(feature = "tokio")]
    pub(crate) fn expecting_members(mut self) -> Self {
        self.selection = self.selection.expecting_members();
        self
    }

    /// The next member; `None` if each one was chosen. Members that are not healthy come last.
    ///
    /// A member that only others have reported is called first, which takes up to a second: another node may have invented it.
    ///
    /// # Cancel safety
    /// This method is not cancel-safe: if it is dropped during that call, the member counts as chosen, and no later call returns it.
    pub async fn next(&mut self) -> Option<Choice> {
        loop {
            let choice = self.select()?;
            let is_known = choice.is_local || choice.verified;
            if is_known || self.source.members().verify(choice.id()).await {
                return Some(choice);
            }
            choice.unreachable();
        }
    }

    /// Late binding: waits for the first free slot of any member, after the last one has [declined](Choice::declined) the request. Returns
    /// the member to send the request to, with the slot that it holds. Without a slot, no member takes reservations, and the request is to
    /// wait in that member's queue. `None` if no member is left.
    ///
    /// `queue` names the requests that can use each other's slots: those of one client for one service. `start` spawns
    /// [`Reservation::keep_many`]. There is no time limit: drop the future to give up. On tokio,
    /// `Client::late_binding` does all this for you.
    pub async fn wait<G>(
        &mut self,
        list: &WaitingList<G>,
        queue: &str,
        start: impl FnMut(Reservation<G>),
    ) -> Option<(Choice, Option<G>)> {
        let key = QueueKey {
            queue,
            client: queue,
        };
        self.wait_as(list, key, start).await
    }

    /// As [`Choices::wait`], in a queue that all clients share.
    pub(crate) async fn wait_as<G>(
        &mut self,
        list: &WaitingList<G>,
        key: QueueKey<'_>,
        mut start: impl FnMut(Reservation<G>),
    ) -> Option<(Choice, Option<G>)> {
        if let Some(member) = self.selection.last().cloned() {
            self.selection.declined(&member);
        }
        let (source, capability) = (self.source, self.wanted.capability()?);
        let candidates = || source.routing().candidates(capability).with_unreachable();
        // A reservation would call a member that another node may have invented.
        let is_known = |member: &mut Candidate<'_>| member.is_local || member.verified;
        let waiting =
            (self.selection).wait_as(list, key, candidates, &self.request, is_known, &mut start);
        let grant = waiting.await.ok().flatten();
        let choice = self.next().await?;
        let grant = grant.filter(|(member, _)| member == choice.id());
        Some((choice, grant.map(|(_, grant)| grant)))
    }

    fn select(&mut self) -> Option<Choice> {
        let candidates = self
            .source
            .routing()
            .candidates(self.wanted.capability()?)
            .with_unreachable();
        let chosen = self.selection.next(&candidates, &self.request, |_| true)?;
        let now = self.source.clock();
        Some(Choice {
            member: chosen.member.clone(),
            request: chosen.load.begin(),
            replica: self.selection.begin(&candidates, &self.request, &chosen),
            start: now(),
            now,
            has_ended: AtomicBool::new(false),
            may_decline: self.selection.may_decline(),
        })
    }
}

impl Wanted<'_> {
    fn capability(&self) -> Option<Capability<'_>> {
        match self {
            Self::Capability(capability) => Some(*capability),
            Self::Service(name) => name.as_ref().map(Capability::Service),
        }
    }
}

impl Choice {
    /// Whether the member should decline the request if it has no free slot, because another member with a [limit](crate::Handle::limit) could
    /// run it. Send this with the request, so that the member knows.
    pub fn may_decline(&self) -> bool {
        self.may_decline
    }

    /// The member had no free slot, which says nothing about its health. Drop this, and call [`Choices::wait`].
    pub fn declined(&self) {
        self.end(Outcome::Ignored);
    }

    /// The member has answered. Call this when its answer begins: the time until then shows whether the member is slow.
    pub fn answered(&self) {
        self.end(Outcome::Success(self.elapsed()));
    }

    /// The member has answered with an error of its own. After some failures in a row it gets no such requests for a while.
    pub fn failed(&self) {
        self.end(Outcome::Failure);
    }

    /// The member has refused the request, for example with a status from 400 to 499. If it keeps refusing requests while other members
    /// accept them, it counts as one that fails. Invalid requests, which every member refuses, eject none.
    pub fn rejected(&self) {
        if !self.has_ended.swap(true, Ordering::Relaxed) {
            self.replica.refused("the request was rejected");
        }
    }

    /// The connection to the member was refused or broke. It gets no requests for some seconds, unless there is no other.
    pub fn unreachable(&self) {
        if !self.has_ended.swap(true, Ordering::Relaxed) {
            self.request.load().connection_failed();
            self.replica.cancel();
        }
    }

    /// The answer has begun, and its outcome follows when it ends. Returns the latency, for [`Choice::answered_after`].
    #[cfg(feature = "tokio")]
    pub(crate) fn responded(&self) -> Duration {
        self.replica.responded();
        self.elapsed()
    }

    /// The request was not sent, so the member has not even shown that it is reachable.
    #[cfg(feature = "tokio")]
    pub(crate) fn cancel(&self) {
        if !self.has_ended.swap(true, Ordering::Relaxed) {
            self.replica.cancel();
        }
    }

    /// As [`Choice::answered`], at the end of an answer that began after `latency`.
    #[cfg(feature = "tokio")]
    pub(crate) fn answered_after(&self, latency: Duration) {
        if !self.has_ended.swap(true, Ordering::Relaxed) {
            self.replica
                .completed(latency, self.elapsed().saturating_sub(latency));
        }
    }

    fn elapsed(&self) -> Duration {
        (self.now)().since(self.start)
    }

    fn end(&self, outcome: Outcome) {
        if !self.has_ended.swap(true, Ordering::Relaxed) {
            self.replica.answered(outcome);
        }
    }
}

impl Deref for Choice {
    type Target = Member;

    fn deref(&self) -> &Member {
        &self.member
    }
}

impl Drop for Choice {
    fn drop(&mut self) {
        self.end(Outcome::Abandoned(self.elapsed()));
    }
}

impl fmt::Debug for Choices<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Choices")
            .field("wanted", &self.wanted)
            .field("request", &self.request)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for Choice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut choice = f.debug_struct("Choice");
        choice.field("member", &self.member).finish_non_exhaustive()
    }
}
