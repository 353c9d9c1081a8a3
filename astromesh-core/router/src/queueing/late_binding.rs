//! Late binding at a gateway: a request that a node has declined waits here for the first free slot of any node. The rules are those of
//! [`Selection::wait_as`]. This file sends the reservations, and limits for how long requests wait.

use crate::Router;
use crate::attempts::Attempts;
use crate::attempts::rejection::Rejection;
use crate::forwarding::ask::json_post;
use crate::queueing::send_ahead::WindowSlot;
use crate::queueing::slots::{RELEASE_PATH, RESERVE_PATH};
use crate::target::{FindQueues, Target};
use astromesh_core::api::{QueuedRequests, ServiceKind, SlotGrant, SlotReservation, SlotTarget};
use astromesh_core::config::settings::{HttpLimits, Service};
use astromesh_core::http::local_address::LocalAddress;
use astromesh_telemetry::requests::Recorder;
use maia::NodeId;
use maia::selector::{
    Candidate, Candidates, Changes, MAX_GRANT, QueueKey, RequestInfo, Reservation, Selection,
    Selector, WaitingList,
};
use maia::tokio::SystemClock;
use maia::view::Member;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

/// The longest answer to a reservation.
const MAX_GRANT_BYTES: usize = 4_096;

/// A slot is free after this time anyway.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// The `Retry-After` of a request that cannot wait any longer. A gateway does not see how fast the queues of the nodes move.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// A body up to this length costs about as much as a reservation, so it may as well ask for a slot itself.
const SHORT_BODY_BYTES: u64 = 4 * 1_024;

/// How long a node with a free slot needs to grant it, beside the round trip.
const GRANT_TIME: Duration = Duration::from_millis(10);

/// How long a node with room gets to grant its slot, beside the round trips. After that, it has
/// probably lost that room to another request.
const ROOM_GRANT_TIME: Duration = Duration::from_millis(250);

/// How often a reservation looks whether one of the two machines has another address.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The requests that wait at this node for a slot of any node. Agents call models, so neither kind may fill the room of the other.
#[derive(Debug)]
pub(crate) struct GatewayQueue {
    for_agents: WaitingList<Grant>,
    for_models: WaitingList<Grant>,
}

/// Lets a waiting request go to a node.
#[derive(Debug)]
pub(crate) enum Grant {
    Reserved(ReservedSlot),
    /// It is [sent ahead](crate::queueing::send_ahead).
    Ahead(WindowSlot),
}

/// A slot that a node holds for this gateway. It is given back when this is dropped, unless a request has used it.
#[derive(Debug)]
pub(crate) struct ReservedSlot {
    router: Arc<Router>,
    member: Member,
    pub(crate) slot: u64,
    is_used: bool,
}

/// How the wait for a slot has ended.
pub(crate) enum Waited {
    Granted(NodeId, Grant),
    /// No node takes reservations. The request waits in the queue of the next one.
    Unreserved,
    /// No node has had room in time. That may be a wrong guess, so the request chooses again.
    RoomTimedOut,
    /// The queue is full, and no other client has more requests in it.
    NoRoom,
    TooLong,
    /// This node is about to end.
    Closed,
}

/// Sends the reservations for the waiting requests of a target.
struct Reserver {
    router: Arc<Router>,
    target: SlotTarget,
    own_queues: FindQueues,
    /// The kind of the requests, if they may be sent ahead.
    ahead_kind: Option<String>,
}

impl GatewayQueue {
    pub(crate) fn new(limits: &HttpLimits, changes: &Changes) -> Self {
        let list = || WaitingList::following(changes, limits.queued_requests, SystemClock::start());
        Self {
            for_agents: list(),
            for_models: list(),
        }
    }

    pub(crate) fn list_for(&self, target: &SlotTarget) -> &WaitingList<Grant> {
        match target {
            SlotTarget::Agent(_) => &self.for_agents,
            SlotTarget::Model(_) => &self.for_models,
        }
    }

    fn list(&self, service: Service) -> &WaitingList<Grant> {
        match service {
            Service::Inference => &self.for_models,
            _ => &self.for_agents,
        }
    }
}

/// Names the requests that can use each other's slots. The first line says all that they need, and the rest is the agent or the model.
fn queue_name<T: Target>(target: &SlotTarget, attempts: &Attempts<'_, T>) -> String {
    let name = match target {
        SlotTarget::Agent(name) => name,
        SlotTarget::Model(model) => &model.name,
    };
    let may_use_local_servers = attempts.job.may_use_local_servers;
    let may_run_twice = attempts.may_run_twice();
    format!("{target:?} {may_use_local_servers} {may_run_twice}\n{name}")
}

impl Router {
    /// How many requests for a service wait at this node for a slot of any node.
    pub fn waiting(&self, service: Service) -> usize {
        self.gateway_queue.list(service).waiting()
    }

    /// The same for each agent and model.
    pub fn queues(&self) -> Vec<QueuedRequests> {
        let mut counts = BTreeMap::new();
        for (kind, list) in [
            (ServiceKind::Agent, &self.gateway_queue.for_agents),
            (ServiceKind::Model, &self.gateway_queue.for_models),
        ] {
            for (queue, count) in list.queues() {
                let (_, name) = queue.split_once('\n').unwrap_or_default();
                *counts.entry((kind, name.to_owned())).or_default() += count as u32;
            }
        }
        let queue = |((kind, name), count)| QueuedRequests { kind, name, count };
        counts.into_iter().map(queue).collect()
    }

    /// Whether a request should reserve a slot before it is sent to `node`, which would probably decline it. Its body then crosses the link
    /// once, and it takes no slot from those that wait. If so, returns the [head start](Selection::set_head_start) of the node.
    pub(crate) fn reserves_first<T: Target>(
        &self,
        node: &Candidate<'_>,
        attempts: &Attempts<'_, T>,
    ) -> Option<Duration> {
        let target = attempts.target;
        let in_flight = node.load.in_flight();
        if node.is_local || in_flight < node.slots? || in_flight < target.concurrency_limit(node)? {
            return None;
        }
        if attempts.request.length.unwrap_or_default() <= SHORT_BODY_BYTES {
            let queue = queue_name(&target.slot_target(), attempts);
            let list = self.gateway_queue.list(attempts.job.service);
            let window = self.windows.get(node.id(), attempts.job.kind.clone());
            let goes_ahead = window.is_some_and(|it| it.has_room()) && attempts.may_run_twice();
            if list.waiting_in(&queue) == 0 && !goes_ahead {
                return None;
            }
        }
        Some(self.link(node).round_trip() + GRANT_TIME)
    }

    /// How long a request waits for room, if the quotes say that its `node` has none and another
    /// node has some. That is until the other node may take it.
    pub(crate) fn room_timeout(
        &self,
        node: &Candidate<'_>,
        candidates: &Candidates,
        target: &impl Target,
    ) -> Option<Duration> {
        let cost = target.lowest_cost()?;
        if !cost.lacks_room(node.id()) {
            return None;
        }
        let nodes = candidates.suitable(|other| target.suits(other));
        let grant_times = nodes
            .iter()
            .map(|other| self.link(other).extend(ROOM_GRANT_TIME));
        Some(cost.room_delay(node, &nodes)? + grant_times.max()?)
    }

    /// Lets a request wait that the node `declined` had no slot for. `request` and `suits` are those of [`Selection::next`].
    /// With a [`room_timeout`](Self::room_timeout), it takes only a slot that probably has room.
    pub(crate) async fn wait_for_slot<T: Target>(
        self: &Arc<Self>,
        declined: &NodeId,
        room_timeout: Option<Duration>,
        selection: &mut Selection<impl Selector>,
        request: &RequestInfo<'_>,
        suits: impl Fn(&mut Candidate<'_>) -> bool,
        attempts: &mut Attempts<'_, T>,
    ) -> Waited {
        let (job, target, client) = (attempts.job, attempts.target, attempts.client());
        let reserver = Arc::new(Reserver {
            router: Arc::clone(self),
            target: match room_timeout {
                Some(_) => target.slot_target_with_room(),
                None => target.slot_target(),
            },
            own_queues: target.own_queues(),
            // A request in the queue of a node is lost with that node.
            ahead_kind: attempts.may_run_twice().then(|| job.kind.clone()),
        });
        let key = QueueKey {
            queue: &queue_name(&reserver.target, attempts),
            client: client.as_str(),
        };
        let candidates = || {
            target.refresh();
            self.candidates(job)
        };
        let keep = |reservation| drop(tokio::spawn(Arc::clone(&reserver).keep(reservation)));
        let (list, start) = (self.gateway_queue.list(job.service), Instant::now());
        selection.declined(declined);
        let _waiting = attempts.recorder.as_ref().map(Recorder::wait);
        let waited = tokio::select! {
            biased;
            () = self.context.lifecycle.queues_closed() => Waited::Closed,
            grant = selection.wait_as(list, key, candidates, request, suits, keep) => match grant {
                Ok(Some((node, grant))) => Waited::Granted(node, grant),
                Ok(None) => Waited::Unreserved,
                Err(_) => Waited::NoRoom,
            },
            () = sleep(job.queue_timeout.saturating_sub(attempts.queued)) => Waited::TooLong,
            // A guess must not use up the time of the request.
            () = sleep(room_timeout.unwrap_or_default().min(job.queue_timeout / 2)), if room_timeout.is_some() => Waited::RoomTimedOut,
        };
        attempts.queued += start.elapsed();
        let reason = match waited {
            Waited::Granted(_, Grant::Reserved(_)) => "it has a slot",
            Waited::Granted(_, Grant::Ahead(_)) => "it is sent ahead to a distant node",
            Waited::Unreserved => "no node takes reservations",
            Waited::RoomTimedOut => "no node has room in its context",
            Waited::NoRoom => "the queue is full",
            Waited::TooLong => "its time is over",
            Waited::Closed => "this node stops",
        };
        attempts.debug(format_args!(
            "leaves the queue after {:.3?}: {reason}",
            attempts.queued
        ));
        waited
    }

    /// The 429 that the request gets unless a node has a free slot for it.
    pub(crate) fn no_slot<T: Target>(&self, attempts: &Attempts<'_, T>) -> Box<Rejection> {
        let detail = format!(
            "no node has a free slot for {}, and the request cannot wait any longer at {} (limits.queued_requests): try again later",
            attempts.target.description(),
            self.context.node.name
        );
        attempts.overloaded("queued_requests", detail, RETRY_AFTER)
    }
}

impl Reserver {
    async fn keep(self: Arc<Self>, reservation: Reservation<Grant>) {
        let member = reservation.member().clone();
        let reserve = |client: &str, age: Duration, count: usize| {
            let reservation = SlotReservation {
                client: client.into(),
                age_ms: age.as_millis() as u64,
                target: self.target.clone(),
                more_slots: count.saturating_sub(1),
            };
            self.reserve(&member, reservation)
        };
        reservation.keep_many(reserve).await;
    }

    /// Returns when the member holds slots, or a request may be sent ahead. That takes as long as the requests before, so there is no timeout.
    ///
    /// Only the second refusal counts, because a node ends all reservations of a gateway that was too slow to use one slot.
    async fn reserve(&self, member: &Member, reservation: SlotReservation) -> Vec<Grant> {
        let start = Instant::now();
        if let Some(kind) = &self.ahead_kind
            && let Some(window) = self.router.windows.get(member.id(), kind.clone())
            && let Some(slot) = window.acquire().await
        {
            return vec![Grant::Ahead(slot)];
        }
        let as_of_now = || SlotReservation {
            age_ms: reservation.age_ms + start.elapsed().as_millis() as u64,
            ..reservation.clone()
        };
        let mut granted = self.ask(member, &as_of_now()).await;
        if granted.is_none() {
            granted = self.ask(member, &as_of_now()).await;
        }
        // Its address may have changed meanwhile.
        let member = self
            .router
            .member(member.id())
            .unwrap_or_else(|| member.clone());
        let grant = |slot| {
            Grant::Reserved(ReservedSlot {
                router: Arc::clone(&self.router),
                member: member.clone(),
                slot,
                is_used: false,
            })
        };
        granted
            .iter()
            .flat_map(SlotGrant::slots)
            .take(MAX_GRANT)
            .map(grant)
            .collect()
    }

    async fn ask(&self, member: &Member, reservation: &SlotReservation) -> Option<SlotGrant> {
        let router = &self.router;
        if member.is_local {
            let queues = || (self.own_queues)(reservation);
            return router.reserve(member.id(), reservation, queues).await;
        }
        // Its address may have changed since the first reservation.
        let member = router.member(member.id())?;
        let mut request = json_post(RESERVE_PATH, reservation);
        let own_address = LocalAddress::default();
        request.extensions_mut().insert(own_address.clone());
        let has_moved = async {
            loop {
                sleep(ADDRESS_CHECK_INTERVAL).await;
                if router.has_moved(&member) || own_address.is_lost() {
                    break;
                }
            }
        };
        tokio::select! {
            biased;
            grant = router.ask(&member, request, MAX_GRANT_BYTES, Duration::MAX) => grant,
            // The connection is dead, and the system closes it only after a minute.
            () = has_moved => None,
        }
    }
}

impl ReservedSlot {
    /// The request has ended at the node `ran_at`. If that is the one with the slot, it has used the slot.
    pub(crate) fn end(mut self, ran_at: Option<&NodeId>) {
        self.is_used = ran_at == Some(self.member.id());
    }
}

impl Drop for ReservedSlot {
    fn drop(&mut self) {
        if self.is_used {
            return;
        }
        if self.member.is_local {
            return self.router.release(self.slot);
        }
        let (router, member) = (Arc::clone(&self.router), self.member.clone());
        let request = json_post(
            RELEASE_PATH,
            &SlotGrant {
                slot: self.slot,
                more_slots: Vec::new(),
            },
        );
        // Without a runtime, the process is about to end.
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move {
                (router.ask::<IgnoredAny>(&member, request, MAX_GRANT_BYTES, RELEASE_TIMEOUT)).await
            });
        }
    }
}
