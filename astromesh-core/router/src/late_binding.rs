//! Late binding at a gateway: a request that a node has declined waits here for the first free slot of any node. The rules are those of
//! [`Selection::wait`]. This file sends the reservations, and limits how many requests wait and for how long.

use crate::Router;
use crate::ask::json_post;
use crate::attempts::Attempts;
use crate::queued_targets::QueuedTargets;
use crate::slots::{RELEASE_PATH, RESERVE_PATH};
use crate::target::{FindQueues, Target};
use astromesh_core::api::{QueuedRequests, SlotGrant, SlotReservation, SlotTarget};
use astromesh_core::client_name::ClientName;
use astromesh_core::settings::{HttpLimits, Service};
use maia::NodeId;
use maia::selector::{
    Candidate, ConcurrencyLimit, RequestInfo, Reservation, Selection, Selector, WaitingList,
};
use maia::tokio::SystemClock;
use maia::view::Member;
use serde::de::IgnoredAny;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

/// The longest answer to a reservation.
const MAX_GRANT_BYTES: usize = 1_024;

/// A slot is free after this time anyway.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// The requests that wait at this node for a slot of any node.
#[derive(Debug)]
pub(crate) struct GatewayQueue {
    list: WaitingList<Grant>,
    /// Limits without slots, in whose queues the requests stand meanwhile. If one is full, the client with the most requests loses one.
    for_agents: Arc<ConcurrencyLimit>,
    for_models: Arc<ConcurrencyLimit>,
    targets: QueuedTargets,
}

/// A slot that a node holds for this gateway. It is given back when this is dropped, unless a request has used it.
#[derive(Debug)]
pub(crate) struct Grant {
    router: Arc<Router>,
    member: Member,
    slot: u64,
    is_used: bool,
}

/// How the wait for a slot has ended.
pub(crate) enum Waited {
    Granted(Grant),
    /// No node takes reservations. The request waits in the queue of the next one.
    Unreserved,
    /// The request could not wait, because the queue is full. There may be room after this time.
    NoRoom(Duration),
    /// It has waited too long, or a request of another client has taken its place.
    Rejected(Duration),
}

/// What the reservations for the waiting requests of a client say.
struct Wish {
    router: Arc<Router>,
    client: ClientName,
    target: SlotTarget,
    own_queues: FindQueues,
}

impl GatewayQueue {
    pub(crate) fn new(limits: &HttpLimits) -> Self {
        let room = || ConcurrencyLimit::new(0, limits.queued_requests, SystemClock::start());
        Self {
            list: WaitingList::new(SystemClock::start()),
            for_agents: room(),
            for_models: room(),
            targets: QueuedTargets::default(),
        }
    }

    fn room(&self, service: Service) -> &Arc<ConcurrencyLimit> {
        match service {
            Service::Inference => &self.for_models,
            _ => &self.for_agents,
        }
    }
}

impl Router {
    /// How many requests for a service wait at this node for a slot of any node.
    pub fn waiting(&self, service: Service) -> usize {
        self.gateway_queue.room(service).queued()
    }

    /// The same for each agent and model.
    pub fn queues(&self) -> Vec<QueuedRequests> {
        self.gateway_queue.targets.read()
    }

    /// Lets a request wait that the node `declined` had no slot for. `request` and `suits` are those of [`Selection::next`].
    pub(crate) async fn wait_for_slot<T: Target>(
        self: &Arc<Self>,
        declined: &NodeId,
        selection: &mut Selection<impl Selector>,
        request: &RequestInfo<'_>,
        suits: impl Fn(&mut Candidate<'_>) -> bool,
        attempts: &mut Attempts<'_, T>,
    ) -> Waited {
        let (job, target, client) = (attempts.job, attempts.target, attempts.client());
        let wish = Arc::new(Wish {
            router: Arc::clone(self),
            target: target.slot_target(),
            own_queues: target.own_queues(&client),
            client,
        });
        let _counted = self.gateway_queue.targets.count(&wish.target);
        let queue = format!("{:?} {:?}", wish.client, wish.target);
        let (room, start) = (self.gateway_queue.room(job.service), Instant::now());
        let mut has_begun = false;
        let waiting = async {
            has_begun = true;
            selection.declined(declined);
            let candidates = || {
                target.refresh();
                self.candidates(job, target)
            };
            let keep = |reservation| drop(tokio::spawn(Arc::clone(&wish).keep(reservation)));
            let list = &self.gateway_queue.list;
            (selection.wait(list, &queue, candidates, request, suits, keep)).await
        };
        let result = tokio::select! {
            biased;
            Err(full) = room.acquire(wish.client.as_str()) => Err(full.retry_after),
            grant = waiting => Ok(grant),
            () = sleep(job.queue_timeout.saturating_sub(attempts.queued)) => Err(room.retry_after()),
        };
        attempts.queued += start.elapsed();
        match result {
            Ok(Some((_, grant))) => Waited::Granted(grant),
            Ok(None) => Waited::Unreserved,
            Err(after) if has_begun => Waited::Rejected(after),
            Err(after) => Waited::NoRoom(after),
        }
    }
}

impl Wish {
    async fn keep(self: Arc<Self>, reservation: Reservation<Grant>) {
        let member = reservation.member().clone();
        reservation.keep(|age| self.reserve(&member, age)).await;
    }

    /// Returns when the member holds a slot. That takes as long as the requests before, so there is no timeout.
    async fn reserve(&self, member: &Member, age: Duration) -> Option<Grant> {
        let router = &self.router;
        let slot = if member.is_local {
            router
                .reserve(member.id(), &self.client, age, &self.own_queues)
                .await?
        } else {
            let reservation = SlotReservation {
                client: self.client.clone(),
                age_ms: age.as_millis() as u64,
                target: self.target.clone(),
            };
            // Its address may have changed since the first reservation.
            let member = router.member(member.id())?;
            let request = json_post(RESERVE_PATH, &reservation);
            let grant = router.ask::<SlotGrant>(&member, request, MAX_GRANT_BYTES, Duration::MAX);
            grant.await?.slot
        };
        Some(Grant {
            router: Arc::clone(router),
            member: member.clone(),
            slot,
            is_used: false,
        })
    }
}

impl Grant {
    /// The number of the slot, if it is one of this node.
    pub(crate) fn slot_at(&self, node: &NodeId) -> Option<u64> {
        (self.member.id() == node).then_some(self.slot)
    }

    /// The node has run a request in the slot.
    pub(crate) fn used(mut self) {
        self.is_used = true;
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        if self.is_used {
            return;
        }
        if self.member.is_local {
            return self.router.release(self.slot);
        }
        let (router, member) = (Arc::clone(&self.router), self.member.clone());
        let request = json_post(RELEASE_PATH, &SlotGrant { slot: self.slot });
        // Without a runtime, the process is about to end.
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move {
                (router.ask::<IgnoredAny>(&member, request, MAX_GRANT_BYTES, RELEASE_TIMEOUT)).await
            });
        }
    }
}
