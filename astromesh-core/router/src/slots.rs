//! The slots of this node, as gateways use them: a request that may not wait is declined if none is free, and a reservation stands in the
//! fair queue until the node holds a slot for it. `late_binding` is the side of the gateway.

use crate::Router;
use astromesh_core::api::SLOT_HEADER;
use astromesh_core::http::response::Response;
use astromesh_core::identity::client_name::ClientName;
use astromesh_mesh::Phase;
use hyper::header::HeaderValue;
use hyper::{HeaderMap, StatusCode};
use maia::NodeId;
use maia::selector::{ConcurrencyLimit, Permit, QueueFull};
use maia::tokio::SystemClock;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Where a gateway reserves a slot.
pub const RESERVE_PATH: &str = "/v1/mesh/reserve";

/// Where it gives back a slot that no request needs.
pub const RELEASE_PATH: &str = "/v1/mesh/release";

/// How often a reservation looks whether this node can still run its requests, and with which servers.
const REVIEW_INTERVAL: Duration = Duration::from_millis(250);

/// After this time, all reservations have seen that a slot of their gateway has expired.
const EXPIRY_MEMORY: Duration = Duration::from_secs(60);

/// The values of [`SLOT_HEADER`] in a request that may not wait, and in the response that declines it.
const IF_FREE: &str = "if-free";
const DECLINED: &str = "declined";

/// The queues in which a kind of request waits on this node.
#[derive(Debug)]
pub struct SlotQueues {
    /// It needs a slot of each of these, in this order.
    pub limits: Vec<Arc<ConcurrencyLimit>>,
    /// It then needs a slot of one of these, if there are any.
    pub servers: Vec<ServerQueue>,
}

/// The queue of one model server.
#[derive(Debug)]
pub struct ServerQueue {
    /// Its slots.
    pub limit: Arc<ConcurrencyLimit>,
    /// A reservation joins the queue only when its request has waited for this time.
    pub after: Duration,
}

/// What this node holds for a reservation.
#[derive(Debug, Default)]
pub(crate) struct HeldSlot {
    permits: Vec<Permit>,
    server: Option<Permit>,
}

/// How a request gets a slot of a model server.
#[derive(Debug)]
pub enum Admission {
    /// It waits in the queue.
    Queue,
    /// If none is free, the response is [`declined`].
    IfFree,
    /// This one was reserved for it.
    Reserved(Permit),
}

/// The same, as a gateway says it in [`SLOT_HEADER`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SlotWish {
    #[default]
    Queue,
    IfFree,
    /// The node holds the slot with this number. If that has expired, the request waits in the queue.
    Reserved(u64),
}

impl SlotWish {
    /// Takes the header out of a request.
    pub(crate) fn take(headers: &mut HeaderMap) -> Self {
        match headers.remove(SLOT_HEADER) {
            None => Self::Queue,
            Some(value) if value == IF_FREE => Self::IfFree,
            Some(value) => {
                let number = value.to_str().ok().and_then(|text| text.parse().ok());
                number.map_or(Self::Queue, Self::Reserved)
            }
        }
    }

    pub(crate) fn write(self, headers: &mut HeaderMap) {
        match self {
            Self::Queue => headers.remove(SLOT_HEADER),
            Self::IfFree => headers.insert(SLOT_HEADER, HeaderValue::from_static(IF_FREE)),
            Self::Reserved(number) => headers.insert(SLOT_HEADER, number.into()),
        };
    }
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

    /// How a request with this wish gets the slot of a server.
    pub(crate) fn into_admission(self, wish: SlotWish) -> Admission {
        match (self.server, wish) {
            (Some(permit), _) => Admission::Reserved(permit),
            (None, SlotWish::IfFree) => Admission::IfFree,
            (None, SlotWish::Queue | SlotWish::Reserved(_)) => Admission::Queue,
        }
    }
}

impl ServerQueue {
    async fn reserve(&self, client: &str, age: impl Fn() -> Duration) -> Result<Permit, QueueFull> {
        let delay = self.after.saturating_sub(age());
        if !delay.is_zero() {
            sleep(delay).await;
        }
        self.limit.reserve(client, age()).await
    }
}

impl SlotQueues {
    fn is_same(&self, other: &Self) -> bool {
        let all = |it: &Self| -> Vec<_> {
            let limits = it.limits.iter().map(|it| (Arc::as_ptr(it), Duration::ZERO));
            let servers = it.servers.iter();
            let servers = servers.map(|it| (Arc::as_ptr(&it.limit), it.after));
            limits.chain(servers).collect()
        };
        all(self) == all(other)
    }

    /// Waits in the queues in the order in which requests do, so that neither can block the other for ever. `None` if one is full.
    async fn reserve(&self, client: &str, age: impl Fn() -> Duration) -> Option<HeldSlot> {
        let mut held = HeldSlot::default();
        for limit in &self.limits {
            held.permits.push(limit.reserve(client, age()).await.ok()?);
        }
        if !self.servers.is_empty() {
            let servers = self.servers.iter();
            let mut all: Vec<_> = servers
                .map(|it| Box::pin(it.reserve(client, &age)))
                .collect();
            let first = poll_fn(|context| {
                let mut results = all.iter_mut().map(|one| one.as_mut().poll(context));
                results.find(Poll::is_ready).unwrap_or(Poll::Pending)
            });
            held.server = Some(first.await.ok()?);
        }
        Some(held)
    }
}

/// The response to a request that may not wait and finds no free slot. Only a gateway gets it. It has no body, so the connection is idle at
/// once.
pub fn declined() -> Response {
    let mut response = Response::default();
    *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
    let value = HeaderValue::from_static(DECLINED);
    response.headers_mut().insert(SLOT_HEADER, value);
    response
}

/// Whether this response is [`declined`]. Nothing was run, and nothing has failed.
pub fn is_declined(response: &Response) -> bool {
    response.status() == StatusCode::TOO_MANY_REQUESTS
        && (response.headers().get(SLOT_HEADER)).is_some_and(|value| value == DECLINED)
}

impl Router {
    /// Waits until this node holds a slot for requests of `client`, the oldest of which has waited for the time `age`. Returns the number of
    /// the slot. `queues` says where these requests would wait now, and `None` if this node cannot run them.
    ///
    /// Returns `None` in that case, if a queue is full, and as soon as this node is draining. It also does if the `gateway` lets another
    /// slot expire meanwhile: that may have frozen, and each of its reservations would block a slot for a second.
    pub async fn reserve(
        self: &Arc<Self>,
        gateway: &NodeId,
        client: &ClientName,
        age: Duration,
        queues: impl Fn() -> Option<SlotQueues>,
    ) -> Option<u64> {
        let start = Instant::now();
        let queues = || {
            let is_silent = (self.expired_holds.lock().get(gateway)).is_some_and(|at| *at > start);
            (self.context.lifecycle.phase() == Phase::Running && !is_silent).then(&queues)?
        };
        let held = loop {
            let present = queues()?;
            let changed = async {
                sleep(REVIEW_INTERVAL).await;
                while queues().is_some_and(|now| now.is_same(&present)) {
                    sleep(REVIEW_INTERVAL).await;
                }
            };
            let age = || age.saturating_add(start.elapsed());
            tokio::select! {
                biased;
                held = present.reserve(client.as_str(), age) => break held?,
                () = changed => {}
            }
        };
        // A server that fails has all its slots free.
        queues()?;
        let (number, expiry) = self.held_slots.hold(held, &SystemClock::start());
        let (router, gateway) = (Arc::clone(self), gateway.clone());
        tokio::spawn(async move {
            if let Some(_unused) = expiry.await {
                let mut expired = router.expired_holds.lock();
                expired.retain(|_, at| at.elapsed() < EXPIRY_MEMORY);
                expired.insert(gateway, Instant::now());
            }
        });
        Some(number)
    }

    /// Frees a slot that this node holds for a reservation.
    pub fn release(&self, slot: u64) {
        drop(self.held_slots.take(slot));
    }
}
