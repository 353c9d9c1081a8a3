//! Late binding at a gateway: a request that a node has declined waits here for the first free slot of any node. The rules are those of
//! [`Selection::wait_as`](maia::selector::Selection::wait_as). This file has the queues, and sends the reservations.

use crate::network::Network;
use crate::network::ask::json_post;
use crate::queueing::send_ahead::{WindowSlot, Windows};
use crate::queueing::slots::{LocalSlots, RELEASE_PATH, RESERVE_PATH};
use crate::request::admission::SlotQueues;
use crate::request::target::FindQueues;
use astromesh_core::api::{QueuedRequests, ServiceKind, SlotGrant, SlotReservation, SlotTarget};
use astromesh_core::config::settings::{HttpLimits, Service};
use astromesh_core::http::local_address::LocalAddress;
use maia::NodeId;
use maia::selector::{Changes, MAX_GRANT, Reservation, WaitingList};
use maia::tokio::SystemClock;
use maia::view::Member;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

/// The longest answer to a reservation.
const MAX_GRANT_BYTES: usize = 4_096;

/// A slot is free after this time anyway.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// How often a reservation looks whether one of the two machines has another address.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The requests that wait at this node for a slot of any node. Agents call models, so neither kind may fill the room of the other.
#[derive(Debug)]
pub struct GatewayQueue {
    network: Arc<Network>,
    slots: Arc<LocalSlots>,
    windows: Arc<Windows>,
    for_agents: WaitingList<Grant>,
    for_models: WaitingList<Grant>,
}

/// What the requests of one queue have in common, so that they can use each other's slots.
#[derive(Deserialize, Serialize)]
pub(crate) struct QueueId {
    pub(crate) target: SlotTarget,
    pub(crate) may_use_local_servers: bool,
    pub(crate) may_run_twice: bool,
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
    queue: Arc<GatewayQueue>,
    member: Member,
    pub(crate) slot: u64,
    is_used: bool,
}

/// Sends the reservations for the waiting requests of a target.
pub(crate) struct Reserver {
    pub(crate) queue: Arc<GatewayQueue>,
    pub(crate) target: SlotTarget,
    pub(crate) own_queues: FindQueues,
    /// The kind of the requests, if they may be sent ahead.
    pub(crate) ahead_kind: Option<String>,
}

impl QueueId {
    /// A [`WaitingList`] knows its queues by text.
    pub(crate) fn name(&self) -> String {
        serde_json::to_string(self).expect("text and numbers always make JSON")
    }

    fn from_name(name: &str) -> Self {
        serde_json::from_str(name).expect("each queue is named by its id")
    }
}

impl GatewayQueue {
    pub(crate) fn new(
        limits: &HttpLimits,
        changes: &Changes,
        network: &Arc<Network>,
        slots: &Arc<LocalSlots>,
        windows: &Arc<Windows>,
    ) -> Self {
        let list = || WaitingList::following(changes, limits.queued_requests, SystemClock::start());
        Self {
            network: Arc::clone(network),
            slots: Arc::clone(slots),
            windows: Arc::clone(windows),
            for_agents: list(),
            for_models: list(),
        }
    }

    fn list_for(&self, target: &SlotTarget) -> &WaitingList<Grant> {
        match target {
            SlotTarget::Agent(_) => &self.for_agents,
            SlotTarget::Model(_) => &self.for_models,
        }
    }

    pub(crate) fn list(&self, service: Service) -> &WaitingList<Grant> {
        match service {
            Service::Inference => &self.for_models,
            _ => &self.for_agents,
        }
    }

    /// Waits until this node holds a slot for a `reservation`, and adds the further ones that it asks for and that are free then.
    /// `queues` says where its requests would wait now, and `None` if this node cannot run them.
    ///
    /// Returns `None` in that case, if a queue is full, and as soon as this node is draining. It also does if the `gateway` lets another
    /// slot expire meanwhile: that may have frozen, and each of its reservations would block a slot for a second.
    pub fn reserve(
        &self,
        gateway: &NodeId,
        reservation: &SlotReservation,
        queues: impl Fn() -> Option<SlotQueues>,
    ) -> impl Future<Output = Option<SlotGrant>> {
        let list = self.list_for(&reservation.target);
        self.slots.reserve(list, gateway, reservation, queues)
    }

    /// How many requests for a service wait at this node for a slot of any node.
    pub fn waiting(&self, service: Service) -> usize {
        self.list(service).waiting()
    }

    /// The same for each agent and model.
    pub fn queues(&self) -> Vec<QueuedRequests> {
        let mut counts = BTreeMap::new();
        for list in [&self.for_agents, &self.for_models] {
            for (name, count) in list.queues() {
                let service = match QueueId::from_name(&name).target {
                    SlotTarget::Agent(name) => (ServiceKind::Agent, name),
                    SlotTarget::Model(model) => (ServiceKind::Model, model.name),
                };
                *counts.entry(service).or_default() += count as u32;
            }
        }
        let queue = |((kind, name), count)| QueuedRequests { kind, name, count };
        counts.into_iter().map(queue).collect()
    }
}

impl Reserver {
    pub(crate) async fn keep(self: Arc<Self>, reservation: Reservation<Grant>) {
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
            && let Some(window) = self.queue.windows.get(member.id(), kind.clone())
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
            .queue
            .network
            .member(member.id())
            .unwrap_or_else(|| member.clone());
        let grant = |slot| {
            Grant::Reserved(ReservedSlot {
                queue: Arc::clone(&self.queue),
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
        let network = &self.queue.network;
        if member.is_local {
            let queues = || (self.own_queues)(reservation);
            return self.queue.reserve(member.id(), reservation, queues).await;
        }
        // Its address may have changed since the first reservation.
        let member = network.member(member.id())?;
        let mut request = json_post(RESERVE_PATH, reservation);
        let own_address = LocalAddress::default();
        request.extensions_mut().insert(own_address.clone());
        let has_moved = async {
            loop {
                sleep(ADDRESS_CHECK_INTERVAL).await;
                if network.has_moved(&member) || own_address.is_lost() {
                    break;
                }
            }
        };
        tokio::select! {
            biased;
            grant = network.ask(&member, request, MAX_GRANT_BYTES, Duration::MAX) => grant,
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
            return self.queue.slots.release(self.slot);
        }
        let (network, member) = (Arc::clone(&self.queue.network), self.member.clone());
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
                (network.ask::<IgnoredAny>(&member, request, MAX_GRANT_BYTES, RELEASE_TIMEOUT))
                    .await
            });
        }
    }
}
