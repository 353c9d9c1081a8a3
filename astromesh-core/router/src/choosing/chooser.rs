//! Chooses where the next attempt of a request goes. After a node has declined it, the request waits here for a slot.

use crate::attempts::attempt_end::{AttemptEnd, UnreachableNode};
use crate::attempts::failures::Failures;
use crate::attempts::{Attempts, Choice, RemoteChoice};
use crate::choosing::explanation::Wait;
use crate::choosing::waiting::{WaitPolicy, Waited};
use crate::health::health_check::HealthChecks;
use crate::network::Network;
use crate::nodes::affinity::continues;
use crate::queueing::late_binding::{GatewayQueue, Grant, ReservedSlot};
use crate::queueing::send_ahead::Windows;
use crate::request::admission::SlotRequest;
use crate::request::outcome::Outcome;
use crate::request::routed::Routed;
use crate::request::target::{Job, Target, penalty};
use astromesh_mesh::{NodeContext, QUEUES_CLOSED};
use hyper::StatusCode;
use maia::selector::{Candidate, Candidates, RequestInfo, Selection, Selector};
use maia::view::Status;
use maia::{NodeId, Rng};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

/// What the [`Chooser`] of each request consults.
#[derive(Debug)]
pub(crate) struct Scheduler {
    context: Arc<NodeContext>,
    network: Arc<Network>,
    health: Arc<HealthChecks>,
    windows: Arc<Windows>,
    waiting: WaitPolicy,
}

impl Scheduler {
    pub(crate) fn new(
        context: &Arc<NodeContext>,
        network: &Arc<Network>,
        health: &Arc<HealthChecks>,
        gateway_queue: &Arc<GatewayQueue>,
        windows: &Arc<Windows>,
    ) -> Self {
        Self {
            context: Arc::clone(context),
            network: Arc::clone(network),
            health: Arc::clone(health),
            windows: Arc::clone(windows),
            waiting: WaitPolicy::new(context, network, gateway_queue, windows),
        }
    }
}

/// The choices for one request.
pub(crate) struct Chooser<'a, S> {
    scheduler: &'a Scheduler,
    selection: Selection<S>,
    next: Next,
    /// Those of the last choice.
    candidates: Option<Candidates>,
    /// The last node that was chosen without a wait.
    preferred: Option<NodeId>,
    /// The slot that a node holds for the present attempt.
    reserved: Option<ReservedSlot>,
    /// Without room in the queue of this node, only a free slot helps.
    has_room: bool,
    /// The last node that had no free slot, and the candidates of that time.
    declined_by: Option<(NodeId, Candidates)>,
    /// The nodes that were only late. They get the request again if no other node runs it.
    late: Vec<NodeId>,
    is_first_round: bool,
    /// The quotes say only for the first choice which contexts have room.
    is_first_choice: bool,
    /// Set if the next wait is for room in a context.
    room_timeout: Option<Duration>,
}

/// How the next choice begins.
#[derive(Default)]
enum Next {
    #[default]
    AnyNode,
    /// With a wait for a slot, because this node had none.
    Slot(NodeId),
    /// No further node may be tried, so it takes a connection that is opening.
    Opening,
}

impl<'a, S: Selector> Chooser<'a, S> {
    pub(crate) fn new(scheduler: &'a Scheduler, selector: S, rng: Rng) -> Self {
        Self {
            scheduler,
            selection: Selection::new(selector, rng).expecting_members(),
            next: Next::AnyNode,
            candidates: None,
            preferred: None,
            reserved: None,
            has_room: true,
            declined_by: None,
            late: Vec::new(),
            is_first_round: true,
            is_first_choice: true,
            room_timeout: None,
        }
    }

    /// Where the next attempt goes. `None` if no node is left, or the request cannot wait any longer.
    pub(crate) async fn choose<T: Target>(
        &mut self,
        attempts: &mut Attempts<'_, T>,
        failures: &mut Failures,
    ) -> Option<Choice> {
        let (scheduler, job, target) = (self.scheduler, attempts.job, attempts.target);
        let request = request_info(job);
        let suits = |node: &mut Candidate<'_>| {
            if job.only_node.is_some_and(|only| only != node.id()) {
                return false;
            }
            let is_other = job
                .session
                .as_ref()
                .is_some_and(|session| !continues(session, node));
            if is_other {
                node.preference += penalty::WITHOUT_SESSION;
            }
            target.suits(node)
        };
        let mut grant = None;
        match take(&mut self.next) {
            Next::Opening => return Some(Choice::Opening),
            Next::Slot(node) if self.has_room => {
                let room_timeout = self.room_timeout.take();
                // Few requests wait, and the others need no memory for this.
                let waiting = scheduler.waiting.wait_for_slot(
                    &node,
                    room_timeout,
                    &mut self.selection,
                    &request,
                    suits,
                    attempts,
                );
                match Box::pin(waiting).await {
                    Waited::Granted(node, granted) => grant = Some((node, granted)),
                    Waited::Unreserved | Waited::RoomTimedOut => {}
                    // The node has not been asked yet, and may well run the request.
                    Waited::NoRoom if room_timeout.is_some() => self.selection.allow_again(&node),
                    Waited::NoRoom => {
                        self.has_room = false;
                        failures.add_rejection(scheduler.waiting.no_slot(attempts));
                    }
                    Waited::TooLong => {
                        failures.add_rejection(scheduler.waiting.no_slot(attempts));
                        return None;
                    }
                    Waited::Closed => {
                        return Some(Choice::Known(AttemptEnd::Responded(
                            attempts.unavailable(QUEUES_CLOSED),
                        )));
                    }
                }
            }
            // During the last attempt, other nodes may have got the model.
            Next::AnyNode if !self.is_first_choice => target.refresh(),
            Next::Slot(_) | Next::AnyNode => {}
        }
        loop {
            // An attempt can take minutes, and other nodes may have joined when the next one is chosen.
            let candidates = scheduler.network.candidates(job);
            let next = self.selection.next(&candidates, &request, suits);
            let grant = grant
                .take()
                .filter(|(id, _)| next.is_some_and(|node| node.id() == id));
            let choice = match next {
                Some(node) => Some(
                    self.choose_node(&candidates, &node, grant.map(|(_, grant)| grant), attempts)
                        .await,
                ),
                None if let Some(choice) = self.choose_draining_node(attempts) => Some(choice),
                None if take(&mut self.is_first_round) => self.begin_second_round(),
                None if attempts.openings.is_empty() => return None,
                None => self.choose_opening(attempts, failures),
            };
            if choice.is_some() {
                self.candidates = Some(candidates);
                return choice;
            }
        }
    }

    /// Records how the attempt has ended. Without a retry, the request only waits for a connection that is opening.
    pub(crate) fn record(&mut self, end: &AttemptEnd, may_retry: bool) {
        if may_retry {
            self.reserved = None;
        } else {
            self.next = Next::Opening;
        }
        match end {
            AttemptEnd::Declined(node) => {
                self.next = Next::Slot(node.clone());
                self.declined_by = self
                    .candidates
                    .take()
                    .map(|earlier| (node.clone(), earlier));
            }
            AttemptEnd::NotSent(UnreachableNode {
                id: node,
                has_moved: true,
                ..
            })
            | AttemptEnd::Skipped(Some(UnreachableNode {
                id: node,
                has_moved: true,
                ..
            }))
            | AttemptEnd::Lost {
                node,
                has_moved: true,
                ..
            } => self.selection.allow_again(node),
            AttemptEnd::Rejected(node, rejection, _)
                if rejection.status == StatusCode::REQUEST_TIMEOUT =>
            {
                self.late.push(node.clone());
            }
            AttemptEnd::Silent(node, _) => self.late.push(node.clone()),
            _ => {}
        }
    }

    /// The request has ended. A slot that it has not used is given back.
    pub(crate) fn finish(self, routed: &Routed) {
        if let Some(reserved) = self.reserved {
            reserved.end(routed.node.as_ref());
        }
    }

    /// The attempt at the `node` that the selector has chosen. `grant` is set if the request has waited for that node.
    async fn choose_node<T: Target>(
        &mut self,
        candidates: &Candidates,
        node: &Candidate<'_>,
        grant: Option<Grant>,
        attempts: &mut Attempts<'_, T>,
    ) -> Choice {
        let (scheduler, request) = (self.scheduler, request_info(attempts.job));
        let wait = if grant.is_none() {
            self.preferred = Some(node.id().clone());
            Wait::None
        } else if self.preferred.as_ref() == Some(node.id()) {
            Wait::ForChosenNode
        } else {
            Wait::ForOtherNode
        };
        attempts.record_choice(candidates, node, wait);
        let mut window_slot = None;
        let slot = match grant {
            Some(Grant::Reserved(reserved)) => {
                SlotRequest::Reserved(self.reserved.insert(reserved).slot)
            }
            Some(Grant::Ahead(ahead)) => {
                window_slot = Some(ahead);
                SlotRequest::Queue
            }
            None if self.can_wait(attempts) && (self.selection.may_decline() || !self.has_room) => {
                SlotRequest::IfFree
            }
            None => SlotRequest::Queue,
        };
        if take(&mut self.is_first_choice)
            && slot == SlotRequest::IfFree
            && let Some(timeout) = scheduler
                .waiting
                .room_timeout(node, candidates, attempts.target)
        {
            self.room_timeout = Some(timeout);
            attempts.skip(node, &Outcome::Declined);
            return Choice::Known(AttemptEnd::Declined(node.id().clone()));
        }
        if node.is_local {
            return Choice::Here(slot, Some(self.selection.begin(candidates, &request, node)));
        }
        if let Some(mesh) = &scheduler.context.mesh
            && !node.verified
            && !mesh.node.verify(node.id()).await
        {
            return Choice::Known(AttemptEnd::Skipped(Some(unverified(node, attempts))));
        }
        if slot == SlotRequest::IfFree
            && self.has_room
            && let Some(head_start) = scheduler.waiting.reserves_first(node, attempts)
        {
            // The node would decline it.
            self.selection.set_head_start(head_start);
            attempts.skip(node, &Outcome::Declined);
            return Choice::Known(AttemptEnd::Declined(node.id().clone()));
        }
        Choice::Remote(RemoteChoice {
            candidates: candidates.clone(),
            id: node.id().clone(),
            slot,
            replica: self.selection.begin(candidates, &request, node),
            window_slot: window_slot.or_else(|| {
                scheduler
                    .windows
                    .enter_window(node, attempts.job, attempts.target)
            }),
        })
    }

    /// Whether the request can wait at this node after another one has declined it.
    fn can_wait<T>(&self, attempts: &Attempts<'_, T>) -> bool {
        let context = &self.scheduler.context;
        let can_replay = attempts
            .request
            .length
            .is_some_and(|length| length <= attempts.job.replay_bytes as u64);
        context.mesh.is_some() && can_replay && context.settings.limits.queued_requests > 0
    }

    /// The node that has declined the request, if it has begun to drain since and is still alive. It would still run the request if that had
    /// waited in its queue instead of here.
    fn choose_draining_node<T: Target>(&mut self, attempts: &Attempts<'_, T>) -> Option<Choice> {
        let (id, earlier) = self.declined_by.take()?;
        let member = self.scheduler.network.member(&id)?;
        if member.is_local || member.status != Status::Alive || !member.is_draining() {
            return None;
        }
        let node = earlier.iter().find(|node| *node.id() == id)?;
        attempts.record_without_choice(&id, node.name());
        Some(Choice::Remote(RemoteChoice {
            replica: self
                .selection
                .begin(&earlier, &request_info(attempts.job), &node),
            window_slot: self
                .scheduler
                .windows
                .enter_window(&node, attempts.job, attempts.target),
            candidates: earlier.clone(),
            id,
            slot: SlotRequest::Queue,
        }))
    }

    /// Lets the late nodes be chosen again. Returns this node if it is leaving: it no longer advertises what it has, but still runs what no
    /// other node can.
    fn begin_second_round(&mut self) -> Option<Choice> {
        for node in take(&mut self.late) {
            self.selection.allow_again(&node);
        }
        let context = &self.scheduler.context;
        let is_untried = context.mesh.is_some() && !self.selection.has_tried(&context.node.id);
        is_untried.then_some(Choice::Here(SlotRequest::Queue, None))
    }

    /// Gives up the connections to nodes that have moved or died. Returns `None` if the nodes are to be looked at again.
    fn choose_opening<T: Target>(
        &mut self,
        attempts: &mut Attempts<'_, T>,
        failures: &mut Failures,
    ) -> Option<Choice> {
        let scheduler = self.scheduler;
        let moved = attempts
            .openings
            .give_up(|node| scheduler.network.has_moved(node));
        for (id, _) in &moved {
            self.selection.allow_again(id);
        }
        if !moved.is_empty() {
            return None;
        }
        for (_, name) in attempts
            .openings
            .give_up(|node| scheduler.health.is_dead(node.id()))
        {
            attempts.debug(format_args!(
                "gives up the connection to {name}, which counts as dead"
            ));
            failures.add_unreachable(format!("{name}: {}", Outcome::SlowConnection));
        }
        (!attempts.openings.is_empty()).then_some(Choice::LastOpening)
    }
}

fn request_info<'a>(job: &'a Job<'_>) -> RequestInfo<'a> {
    RequestInfo {
        affinity_key: job.session.as_ref().map(|session| &*session.key),
    }
}

/// Records that a member does not answer as a node at its address. It gets no requests.
fn unverified<T: Target>(node: &Candidate<'_>, attempts: &Attempts<'_, T>) -> UnreachableNode {
    let (name, url) = (node.name(), node.url());
    let failure = format!("no such node answers at {url}");
    attempts.skip(node, &Outcome::NotSent(failure.clone()));
    node.load.failed(&failure);
    node.load.connection_failed();
    UnreachableNode {
        id: node.id().clone(),
        reason: format!("{name}: {failure}"),
        has_moved: false,
    }
}
