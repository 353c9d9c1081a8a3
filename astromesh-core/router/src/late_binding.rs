//! Late binding at a gateway: a request that a node has declined waits here for the first free slot of any node. The rules are those of
//! [`Selection::wait_as`]. This file sends the reservations, and limits for how long requests wait.

use crate::Router;
use crate::ask::json_post;
use crate::attempts::Attempts;
use crate::slots::{RELEASE_PATH, RESERVE_PATH};
use crate::target::{FindQueues, Target};
use astromesh_core::api::{QueuedRequests, ServiceKind, SlotGrant, SlotReservation, SlotTarget};
use astromesh_core::config::settings::{HttpLimits, Service};
use astromesh_core::identity::client_name::ClientName;
use maia::NodeId;
use maia::selector::{
    Candidate, QueueKey, RequestInfo, Reservation, Selection, Selector, WaitingList,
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
const MAX_GRANT_BYTES: usize = 1_024;

/// A slot is free after this time anyway.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// The `Retry-After` of a request that cannot wait any longer. A gateway does not see how fast the queues of the nodes move.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// A node that ends a reservation after this time had accepted it. It is asked again at once: see [`Wish::reserve`].
const ACCEPTED_AFTER: Duration = Duration::from_millis(200);

/// The requests that wait at this node for a slot of any node. Agents call models, so neither kind may fill the room of the other.
#[derive(Debug)]
pub(crate) struct GatewayQueue {
    for_agents: WaitingList<Grant>,
    for_models: WaitingList<Grant>,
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
    /// The queue is full, and no other client has more requests in it.
    NoRoom,
    TooLong,
    /// This node is about to end.
    Closed,
}

/// What the reservations for the waiting requests of a target say.
struct Wish {
    router: Arc<Router>,
    target: SlotTarget,
    own_queues: FindQueues,
}

impl GatewayQueue {
    pub(crate) fn new(limits: &HttpLimits) -> Self {
        let list = || WaitingList::with_limit(limits.queued_requests, SystemClock::start());
        Self {
            for_agents: list(),
            for_models: list(),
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
fn queue_name(target: &SlotTarget, may_use_local_servers: bool) -> String {
    let name = match target {
        SlotTarget::Agent(name) => name,
        SlotTarget::Model(model) => &model.name,
    };
    format!("{target:?} {may_use_local_servers}\n{name}")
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
            own_queues: target.own_queues(),
        });
        let key = QueueKey {
            queue: &queue_name(&wish.target, target.may_use_local_servers()),
            client: client.as_str(),
        };
        let candidates = || {
            target.refresh();
            self.candidates(job, target)
        };
        let keep = |reservation| drop(tokio::spawn(Arc::clone(&wish).keep(reservation)));
        let (list, start) = (self.gateway_queue.list(job.service), Instant::now());
        selection.declined(declined);
        let waited = tokio::select! {
            biased;
            () = self.context.lifecycle.queues_closed() => Waited::Closed,
            grant = selection.wait_as(list, key, candidates, request, suits, keep) => match grant {
                Ok(Some((_, grant))) => Waited::Granted(grant),
                Ok(None) => Waited::Unreserved,
                Err(_) => Waited::NoRoom,
            },
            () = sleep(job.queue_timeout.saturating_sub(attempts.queued)) => Waited::TooLong,
        };
        attempts.queued += start.elapsed();
        waited
    }

    /// The request gets 429, unless a node has a free slot for it.
    pub(crate) fn record_no_slot<T: Target>(&self, attempts: &mut Attempts<'_, T>) {
        let detail = format!(
            "no node has a free slot for {}, and the request cannot wait any longer at {} (limits.queued_requests): try again later",
            attempts.target.description(),
            self.context.node.name
        );
        attempts.record_overload("queued_requests", detail, RETRY_AFTER);
    }
}

impl Wish {
    async fn keep(self: Arc<Self>, reservation: Reservation<Grant>) {
        let member = reservation.member().clone();
        let reserve = |client: &str, age| self.reserve(&member, client.into(), age);
        reservation.keep_for_clients(reserve).await;
    }

    /// Returns when the member holds a slot. That takes as long as the requests before, so there is no timeout.
    ///
    /// A node ends all reservations of a gateway that was too slow to use one slot. If that counted as a refusal by all nodes, the waiting
    /// requests would move into their queues.
    async fn reserve(&self, member: &Member, client: ClientName, age: Duration) -> Option<Grant> {
        let start = Instant::now();
        let grant = self.ask(member, &client, age).await;
        if grant.is_some() || start.elapsed() < ACCEPTED_AFTER {
            return grant;
        }
        self.ask(member, &client, age + start.elapsed()).await
    }

    async fn ask(&self, member: &Member, client: &ClientName, age: Duration) -> Option<Grant> {
        let router = &self.router;
        let slot = if member.is_local {
            let queues = || (self.own_queues)(client);
            router.reserve(member.id(), client, age, queues).await?
        } else {
            let reservation = SlotReservation {
                client: client.clone(),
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
