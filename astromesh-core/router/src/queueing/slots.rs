//! The slots of this node, as gateways use them: a request that may not wait is declined if none is free, and a reservation stands in the
//! fair queue until the node holds a slot for it. `late_binding` is the side of the gateway.

use crate::request::admission::{Admission, SlotQueues, SlotRequest};
use astromesh_core::api::{SlotGrant, SlotReservation};
use astromesh_core::identity::client_name::ClientName;
use astromesh_mesh::{NodeContext, Phase};
use maia::NodeId;
use maia::selector::{ConcurrencyLimit, HeldSlots, LimitOffer, MAX_GRANT, Permit, WaitingList};
use maia::tokio::SystemClock;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Where a gateway reserves a slot.
pub const RESERVE_PATH: &str = "/v1/mesh/reserve";

/// Where it gives back a slot that no request needs.
pub const RELEASE_PATH: &str = "/v1/mesh/release";

/// After this time, all reservations have seen that a slot of their gateway has expired.
const EXPIRY_MEMORY: Duration = Duration::from_secs(60);

/// What this node holds for a reservation.
#[derive(Debug, Default)]
pub(crate) struct HeldSlot {
    permits: Vec<Permit>,
    server: Option<Permit>,
}

impl HeldSlot {
    /// The slot is used for a request of `client`. It may have been reserved in the name of another one.
    pub(crate) fn transfer(&mut self, client: &ClientName) {
        for permit in self.permits.iter_mut().chain(&mut self.server) {
            permit.transfer(client.as_str());
        }
    }

    /// Takes the permit of this limit.
    pub(crate) fn take(&mut self, limit: &Arc<ConcurrencyLimit>) -> Option<Permit> {
        let place = self.permits.iter().position(|it| it.is_of(limit))?;
        Some(self.permits.swap_remove(place))
    }

    /// How a request that asks in this way gets the slot of a server.
    pub(crate) fn into_admission(self, slot: SlotRequest) -> Admission {
        match (self.server, slot) {
            (Some(permit), _) => Admission::Reserved(permit),
            (None, SlotRequest::IfFree) => Admission::IfFree,
            (None, SlotRequest::Queue | SlotRequest::Reserved(_)) => Admission::Queue,
        }
    }
}

impl SlotQueues {
    /// The queues of which `held` needs a slot next; none if it is complete. The order is that in which requests wait, so that neither can
    /// block the other for ever.
    fn next_for(self, held: &HeldSlot) -> Vec<LimitOffer> {
        for limit in &self.limits {
            if !held.permits.iter().any(|permit| permit.is_of(limit)) {
                return vec![LimitOffer::new(limit)];
            }
        }
        if held.server.is_some() {
            return Vec::new();
        }
        self.servers
    }

    /// Takes a slot that is free now, on a server that needs no preparation. Nobody waits for such a slot, so that is fair.
    fn try_acquire(&self, client: &str) -> Option<HeldSlot> {
        let mut held = HeldSlot::default();
        if !self.servers.is_empty() {
            let mut ready = self
                .servers
                .iter()
                .filter(|it| it.delay(Duration::ZERO).is_zero());
            held.server = Some(ready.find_map(|it| it.limit.try_acquire_sized(client, it.size))?);
        }
        for limit in &self.limits {
            held.permits.push(limit.try_acquire(client)?);
        }
        Some(held)
    }
}

/// The slots of this node that wait for the requests of gateways.
#[derive(Debug)]
pub struct LocalSlots {
    context: Arc<NodeContext>,
    held_slots: HeldSlots<HeldSlot>,
    /// When each gateway last let one of them expire.
    expired_holds: Mutex<BTreeMap<NodeId, Instant>>,
}

impl LocalSlots {
    pub(crate) fn new(context: &Arc<NodeContext>) -> Self {
        Self {
            context: Arc::clone(context),
            held_slots: HeldSlots::default(),
            expired_holds: Mutex::default(),
        }
    }

    /// Serves a reservation, which waits in `list`. `GatewayQueue::reserve` describes the other arguments and the result.
    pub(super) async fn reserve<G>(
        self: &Arc<Self>,
        list: &WaitingList<G>,
        gateway: &NodeId,
        reservation: &SlotReservation,
        queues: impl Fn() -> Option<SlotQueues>,
    ) -> Option<SlotGrant> {
        let start = Instant::now();
        let queues = || {
            let is_silent = (self.expired_holds.lock().get(gateway)).is_some_and(|at| *at > start);
            (self.context.lifecycle.phase() == Phase::Running && !is_silent).then(&queues)?
        };
        let client = reservation.client.as_str();
        let mut held = HeldSlot::default();
        loop {
            let age = Duration::from_millis(reservation.age_ms).saturating_add(start.elapsed());
            let offers = || queues().map(|it| it.next_for(&held)).unwrap_or_default();
            let Some(permit) = list.reserve(client, age, offers).await.ok()? else {
                break;
            };
            if queues()?.limits.iter().any(|limit| permit.is_of(limit)) {
                held.permits.push(permit);
            } else {
                held.server = Some(permit);
            }
        }
        let queues = queues()?;
        let mut grant = SlotGrant {
            slot: self.hold(gateway, held),
            more_slots: Vec::new(),
        };
        while !queues.is_half_open
            && grant.more_slots.len() < reservation.more_slots.min(MAX_GRANT - 1)
            && let Some(held) = queues.try_acquire(client)
        {
            grant.more_slots.push(self.hold(gateway, held));
        }
        Some(grant)
    }

    /// Holds a slot until a request of `gateway` takes it or it expires. Returns its number.
    fn hold(self: &Arc<Self>, gateway: &NodeId, held: HeldSlot) -> u64 {
        let (number, expiry) = self.held_slots.hold(held, &SystemClock::start());
        let (slots, gateway) = (Arc::clone(self), gateway.clone());
        tokio::spawn(async move {
            if let Some(_unused) = expiry.await {
                let mut expired = slots.expired_holds.lock();
                expired.retain(|_, at| at.elapsed() < EXPIRY_MEMORY);
                expired.insert(gateway, Instant::now());
                slots.context.loads.changes().notify();
            }
        });
        number
    }

    /// Takes a slot for the request that it was held for, unless it has expired.
    pub(crate) fn take(&self, slot: u64) -> Option<HeldSlot> {
        self.held_slots.take(slot)
    }

    /// Frees a slot that this node holds for a reservation.
    pub fn release(&self, slot: u64) {
        drop(self.held_slots.take(slot));
    }
}
