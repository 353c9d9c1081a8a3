//! A concurrency limit with a fair queue: the slots of a member, or of one of its servers.

use crate::driver::{Clock, ReadClock};
use crate::selector::fair_order::{FairOrder, Ticket};
use crate::selector::health::locked;
use crate::selector::load::{MemberLoad, Running};
use crate::time::Instant;
use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::fmt;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// The longest [`QueueFull::retry_after`].
const MAX_RETRY_AFTER: Duration = Duration::from_secs(60);

/// The same time if no request has finished lately, so that the rate is unknown.
const DEFAULT_RETRY_AFTER: Duration = Duration::from_secs(5);

/// The rate of finished requests is that of so many seconds.
const RATE_SECONDS: u64 = 10;

/// Limits how many requests run at once. Each of them has a *slot*, and further ones wait in a queue.
///
/// The queue is fair: the next slot goes to the client whose requests have run for the shortest time while others waited, and to the oldest
/// of its requests. It works with any async runtime. [`Handle::limit`](crate::Handle::limit) makes a limit that other members know of.
///
/// ```
/// use maia::Clock;
/// use maia::selector::ConcurrencyLimit;
///
/// fn two_at_once(clock: impl Clock) {
///     let limit = ConcurrencyLimit::new(2, 100, clock);
///     let running = [limit.try_acquire("ana"), limit.try_acquire("bob")];
///     assert!(limit.try_acquire("ana").is_none());
///     drop(running);
///     assert!(limit.try_acquire("ana").is_some());
/// }
/// # two_at_once(maia::tokio::SystemClock::start());
/// ```
pub struct ConcurrencyLimit {
    state: Mutex<State>,
    max_queued: usize,
    now: ReadClock,
    /// The load that this node reports, if the requests count in it.
    load: Option<Arc<MemberLoad>>,
    publish: Box<dyn Fn(usize) + Send + Sync>,
}

#[derive(Debug, Default)]
struct State {
    slots: usize,
    order: FairOrder,
    waiters: BTreeMap<Ticket, Waiter>,
    /// How many of the queued ones are reservations.
    reservations: usize,
    /// The last seconds in which requests have finished, each with their number.
    finished: VecDeque<(u64, u32)>,
}

/// A request in the queue, until it has learned the result.
#[derive(Debug)]
struct Waiter {
    is_reservation: bool,
    /// How many requests run with this one, or why it may not run.
    result: Option<Result<usize, QueueFull>>,
    waker: Option<Waker>,
}

/// A slot of a [`ConcurrencyLimit`]. It is free again when this is dropped.
#[derive(Debug)]
#[must_use = "the slot is free again when this is dropped"]
pub struct Permit {
    limit: Arc<ConcurrencyLimit>,
    client: Arc<str>,
    /// Its place in the queue, if it had to wait.
    ticket: Option<Ticket>,
    running: usize,
    _load: Option<Running>,
}

/// The queue of a [`ConcurrencyLimit`] or a [`WaitingList`](super::WaitingList) is full, and no other client has more requests in it. Nothing was run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueFull {
    /// The time after which there may be room, by the rate at which requests have finished lately.
    pub retry_after: Duration,
}

impl QueueFull {
    /// For a queue that does not see how fast requests finish.
    pub(super) const WITHOUT_RATE: Self = Self {
        retry_after: DEFAULT_RETRY_AFTER,
    };
}

impl ConcurrencyLimit {
    /// A limit with so many `slots`, and room for `max_queued` requests and reservations in the queue.
    pub fn new(slots: usize, max_queued: usize, clock: impl Clock) -> Arc<Self> {
        Arc::new(Self::unpublished(
            slots,
            max_queued,
            Arc::new(move || clock.now()),
        ))
    }

    /// The limit of this node as a whole. Its requests count in `load`, and `publish` gets each new number of slots.
    pub(crate) fn of_member(
        slots: usize,
        max_queued: usize,
        now: ReadClock,
        load: Arc<MemberLoad>,
        publish: impl Fn(usize) + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            load: Some(load),
            publish: Box::new(publish),
            ..Self::unpublished(slots, max_queued, now)
        })
    }

    fn unpublished(slots: usize, max_queued: usize, now: ReadClock) -> Self {
        let state = Mutex::new(State {
            slots,
            ..State::default()
        });
        Self {
            state,
            max_queued,
            now,
            load: None,
            publish: Box::new(drop),
        }
    }

    /// Takes a slot for a request of `client` if one is free. Otherwise the member can decline the request.
    pub fn try_acquire(self: &Arc<Self>, client: &str) -> Option<Permit> {
        self.begin(&mut self.locked(), client)
    }

    /// Waits for a slot for a request of `client`. Dropping the future removes the request from the queue.
    ///
    /// # Errors
    /// If the queue is full, now or later: a client with fewer requests in it takes the place.
    pub async fn acquire(self: &Arc<Self>, client: &str) -> Result<Permit, QueueFull> {
        self.wait(client, Duration::ZERO, false).await
    }

    /// Like [`acquire`](Self::acquire), for a request that has waited for the time `age` in other queues of this member. It stands in the
    /// queue as if it had waited here.
    ///
    /// # Errors
    /// As for [`acquire`](Self::acquire).
    pub async fn acquire_after(
        self: &Arc<Self>,
        client: &str,
        age: Duration,
    ) -> Result<Permit, QueueFull> {
        self.wait(client, age, false).await
    }

    /// Like [`acquire`](Self::acquire), for a request that has been waiting at its gateway for the time `age`. It stands in the queue as
    /// if it had waited here. Keep the permit in [`HeldSlots`](crate::selector::HeldSlots) until the request arrives.
    ///
    /// # Errors
    /// As for [`acquire`](Self::acquire).
    pub async fn reserve(
        self: &Arc<Self>,
        client: &str,
        age: Duration,
    ) -> Result<Permit, QueueFull> {
        self.wait(client, age, true).await
    }

    /// Changes how many requests may run at once. Running requests continue. If the limit comes from
    /// [`Handle::limit`](crate::Handle::limit), the other members learn the new number.
    pub fn set_slots(&self, slots: usize) {
        let mut state = self.locked();
        state.slots = slots;
        // Under the lock, so that the last number is published last.
        (self.publish)(slots);
        state.begin_next();
    }

    /// How many requests may run at once.
    pub fn slots(&self) -> usize {
        locked(&self.state).slots
    }

    /// How many slots are in use.
    pub fn running(&self) -> usize {
        locked(&self.state).order.running()
    }

    /// How many requests are in the queue, without reservations.
    pub fn queued(&self) -> usize {
        let state = locked(&self.state);
        state.order.queued() - state.reservations
    }

    /// How many reservations are in the queue.
    pub fn reservations(&self) -> usize {
        locked(&self.state).reservations
    }

    /// The time until the whole queue and one more request have started, at the recent rate. At most a minute.
    pub fn retry_after(&self) -> Duration {
        locked(&self.state).retry_after((self.now)())
    }

    fn begin(self: &Arc<Self>, state: &mut State, client: &str) -> Option<Permit> {
        // While a slot is free, the queue is empty.
        if state.order.running() >= state.slots {
            return None;
        }
        let client = client.into();
        state.order.begin(&client);
        Some(self.permit(client, None, state.order.running()))
    }

    pub(super) async fn wait(
        self: &Arc<Self>,
        client: &str,
        age: Duration,
        is_reservation: bool,
    ) -> Result<Permit, QueueFull> {
        let (mut permit, ticket) = {
            let mut state = locked(&self.state);
            if let Some(permit) = self.begin(&mut state, client) {
                return Ok(permit);
            }
            let (client, now) = (client.into(), (self.now)());
            state.order.advance(now);
            let ticket = state.enqueue(&client, age, is_reservation);
            if state.order.queued() > self.max_queued {
                state.reject_one(now);
            }
            (self.permit(client, Some(ticket), 0), ticket)
        };
        let result = poll_fn(|context| locked(&self.state).poll_result(ticket, context));
        permit.running = result.await?;
        Ok(permit)
    }

    fn permit(
        self: &Arc<Self>,
        client: Arc<str>,
        ticket: Option<Ticket>,
        running: usize,
    ) -> Permit {
        Permit {
            limit: Arc::clone(self),
            client,
            ticket,
            running,
            _load: self.load.as_ref().map(MemberLoad::run),
        }
    }

    /// Locks the state for a change. The time only matters while requests wait.
    fn locked(&self) -> MutexGuard<'_, State> {
        let mut state = locked(&self.state);
        if state.order.queued() > 0 {
            state.order.advance((self.now)());
        }
        state
    }
}

impl State {
    fn enqueue(&mut self, client: &Arc<str>, age: Duration, is_reservation: bool) -> Ticket {
        let ticket = self.order.enqueue(client, age);
        let waiter = Waiter {
            is_reservation,
            result: None,
            waker: None,
        };
        self.reservations += usize::from(waiter.is_reservation);
        self.waiters.insert(ticket, waiter);
        ticket
    }

    fn begin_next(&mut self) {
        while self.order.running() < self.slots {
            let Some(ticket) = self.order.begin_next() else {
                return;
            };
            self.resolve(ticket, Ok(self.order.running()));
        }
    }

    fn reject_one(&mut self, now: Instant) {
        if let Some(ticket) = self.order.reject_one() {
            let retry_after = self.retry_after(now);
            self.resolve(ticket, Err(QueueFull { retry_after }));
        }
    }

    /// Tells a request that it has left the queue.
    fn resolve(&mut self, ticket: Ticket, result: Result<usize, QueueFull>) {
        if let Some(waiter) = self.waiters.get_mut(&ticket) {
            self.reservations -= usize::from(waiter.is_reservation);
            waiter.result = Some(result);
            waiter.waker.take().into_iter().for_each(Waker::wake);
        }
    }

    fn poll_result(
        &mut self,
        ticket: Ticket,
        context: &Context<'_>,
    ) -> Poll<Result<usize, QueueFull>> {
        let waiter = self.waiters.get_mut(&ticket);
        let waiter = waiter.expect("it is there as long as its permit");
        waiter.waker = waiter.result.is_none().then(|| context.waker().clone());
        waiter.result.map_or(Poll::Pending, Poll::Ready)
    }

    fn count_finished(&mut self, now: Instant) {
        let second = now.since_start().as_secs();
        match self.finished.back_mut() {
            Some((last, count)) if *last == second => *count = count.saturating_add(1),
            _ => {
                self.finished
                    .retain(|(old, _)| old + RATE_SECONDS >= second);
                self.finished.push_back((second, 1));
            }
        }
    }

    /// A quiet time before the first finished request does not lower the rate.
    fn retry_after(&self, now: Instant) -> Duration {
        let second = now.since_start().as_secs();
        let recent = self.finished.iter();
        let recent = recent.filter(|(old, _)| old + RATE_SECONDS >= second);
        let Some((first, _)) = recent.clone().next() else {
            return DEFAULT_RETRY_AFTER;
        };
        let finished: f64 = recent.map(|(_, count)| f64::from(*count)).sum();
        let rate = finished / (second.saturating_sub(*first) + 1) as f64;
        let ahead = self.order.queued() as f64 + 1.0;
        Duration::from_secs_f64((ahead / rate).min(MAX_RETRY_AFTER.as_secs_f64()))
    }
}

impl Permit {
    /// Whether this is a slot of `limit`.
    pub fn is_of(&self, limit: &Arc<ConcurrencyLimit>) -> bool {
        Arc::ptr_eq(&self.limit, limit)
    }

    /// How many slots were in use when this one was taken, including itself.
    pub fn running(&self) -> usize {
        self.running
    }

    /// Counts the time in this slot for `client` from now on. A gateway may use a reserved slot for another client than it has named.
    pub fn transfer(&mut self, client: &str) {
        if *self.client == *client {
            return;
        }
        let (mut state, client) = (self.limit.locked(), client.into());
        state.order.begin(&client);
        state.order.end(&self.client);
        self.client = client;
    }

    /// Whether it stood in the queue.
    pub fn has_waited(&self) -> bool {
        self.ticket.is_some()
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.limit.locked();
        let ticket = self.ticket;
        let waiter = ticket.and_then(|ticket| state.waiters.remove_entry(&ticket));
        match waiter {
            Some((
                _,
                Waiter {
                    result: Some(Err(_)),
                    ..
                },
            )) => {}
            Some((ticket, waiter @ Waiter { result: None, .. })) => {
                state.reservations -= usize::from(waiter.is_reservation);
                state.order.withdraw(&self.client, ticket);
            }
            _ => {
                state.order.end(&self.client);
                state.count_finished((self.limit.now)());
                state.begin_next();
            }
        }
    }
}

impl fmt::Debug for ConcurrencyLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = locked(&self.state);
        f.debug_struct("ConcurrencyLimit")
            .field("slots", &state.slots)
            .field("running", &state.order.running())
            .field("queued", &state.order.queued())
            .finish_non_exhaustive()
    }
}

impl fmt::Display for QueueFull {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let after = self.retry_after;
        write!(f, "the queue is full: try again in {after:.1?}")
    }
}

impl Error for QueueFull {}
