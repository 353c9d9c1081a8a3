//! A concurrency limit with a fair queue: the slots of a member, or of one of its servers.

use crate::load_balancing::selector::fair_order::{FairOrder, Ticket};
use crate::load_balancing::selector::health::locked;
use crate::load_balancing::selector::load::{MemberLoad, Running};
use crate::load_balancing::selector::size_limit::{HeldSize, RequestSize, SizeLimit, Sizes};
use crate::values::clock::{Clock, ReadClock};
use crate::values::time::Instant;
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
    sizes: Sizes,
    waiters: BTreeMap<Ticket, Waiter>,
    /// How many of the queued ones are reservations.
    reservations: usize,
    /// The last seconds in which requests have finished, each with their number.
    finished: VecDeque<(u64, u32)>,
}

/// A request in the queue, until it has learned the result.
#[derive(Debug)]
struct Waiter {
    size: RequestSize,
    is_reservation: bool,
    /// How it has begun, or why it may not run.
    result: Option<Result<Begun, QueueFull>>,
    waker: Option<Waker>,
}

/// A request that has got its slot.
#[derive(Clone, Copy, Debug, Default)]
struct Begun {
    /// How many requests run with this one.
    running: usize,
    size: HeldSize,
}

/// A slot of a [`ConcurrencyLimit`]. It is free again when this is dropped.
#[derive(Debug)]
#[must_use = "the slot is free again when this is dropped"]
pub struct Permit {
    limit: Arc<ConcurrencyLimit>,
    client: Arc<str>,
    /// Its place in the queue, until it has learned the result.
    ticket: Option<Ticket>,
    has_waited: bool,
    begun: Begun,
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
        self.try_acquire_sized(client, RequestSize::default())
    }

    /// Like [`try_acquire`](Self::try_acquire), for a request that must also fit into the
    /// [size limit](Self::set_size_limit). To wait, set [`LimitOffer::size`](super::LimitOffer::size).
    pub fn try_acquire_sized(self: &Arc<Self>, client: &str, size: RequestSize) -> Option<Permit> {
        self.begin(&mut self.locked(), client, size)
    }

    /// Waits for a slot for a request of `client`. Dropping the future removes the request from the queue.
    ///
    /// # Errors
    /// If the queue is full, now or later: a client with fewer requests in it takes the place.
    pub async fn acquire(self: &Arc<Self>, client: &str) -> Result<Permit, QueueFull> {
        self.wait(client, Duration::ZERO, RequestSize::default(), false)
            .await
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
        self.wait(client, age, RequestSize::default(), false).await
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
        self.wait(client, age, RequestSize::default(), true).await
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

    /// Changes how large the running requests may be together. Running requests continue.
    pub fn set_size_limit(&self, limit: SizeLimit) {
        let mut state = self.locked();
        if state.sizes.limit != limit {
            state.sizes.limit = limit;
            state.begin_next();
        }
    }

    /// Whether a further request of this size fits into the size limit now. It also needs a slot.
    pub fn has_room_for(&self, size: RequestSize) -> bool {
        let state = locked(&self.state);
        state.sizes.fits(size, state.first_size())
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

    fn begin(
        self: &Arc<Self>,
        state: &mut State,
        client: &str,
        size: RequestSize,
    ) -> Option<Permit> {
        if state.order.running() >= state.slots {
            return None;
        }
        // While a slot is free, the queue has only requests that do not fit.
        let first = state.first_size();
        if !state.sizes.fits(size, first) {
            return None;
        }
        let client = client.into();
        state.order.begin(&client);
        Some(self.permit(client, None, state.hold(size, first.is_some())))
    }

    pub(super) async fn wait(
        self: &Arc<Self>,
        client: &str,
        age: Duration,
        size: RequestSize,
        is_reservation: bool,
    ) -> Result<Permit, QueueFull> {
        let (mut permit, ticket) = {
            let mut state = self.locked();
            if let Some(permit) = self.begin(&mut state, client, size) {
                return Ok(permit);
            }
            let (client, now) = (client.into(), (self.now)());
            state.order.advance(now);
            let ticket = state.enqueue(&client, age, size, is_reservation);
            // Its turn may come before that of a request that does not fit.
            state.begin_next();
            if state.order.queued() > self.max_queued {
                state.reject_one(now);
            }
            (self.permit(client, Some(ticket), Begun::default()), ticket)
        };
        let result = poll_fn(|context| locked(&self.state).poll_result(ticket, context));
        permit.begun = result.await?;
        permit.ticket = None;
        locked(&self.state).waiters.remove(&ticket);
        Ok(permit)
    }

    fn permit(self: &Arc<Self>, client: Arc<str>, ticket: Option<Ticket>, begun: Begun) -> Permit {
        Permit {
            limit: Arc::clone(self),
            client,
            ticket,
            has_waited: ticket.is_some(),
            begun,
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
    fn enqueue(
        &mut self,
        client: &Arc<str>,
        age: Duration,
        size: RequestSize,
        is_reservation: bool,
    ) -> Ticket {
        let ticket = self.order.enqueue(client, age);
        let waiter = Waiter {
            size,
            is_reservation,
            result: None,
            waker: None,
        };
        self.reservations += usize::from(waiter.is_reservation);
        self.waiters.insert(ticket, waiter);
        ticket
    }

    /// The size of the request whose turn it is.
    fn first_size(&self) -> Option<RequestSize> {
        if self.order.queued() == 0 {
            return None;
        }
        Some(self.waiters[&self.order.first()?].size)
    }

    fn begin_next(&mut self) {
        while self.order.running() < self.slots {
            let Some(first) = self.order.first() else {
                return;
            };
            let first_size = self.waiters[&first].size;
            let fits = |ticket: &Ticket| {
                let passed = (*ticket != first).then_some(first_size);
                self.sizes.fits(self.waiters[ticket].size, passed)
            };
            let Some(ticket) = self.order.begin_next(fits) else {
                return;
            };
            let begun = self.hold(self.waiters[&ticket].size, ticket != first);
            self.resolve(ticket, Ok(begun));
        }
    }

    /// Counts the size of a request that has just begun.
    fn hold(&mut self, size: RequestSize, has_passed: bool) -> Begun {
        let size = HeldSize {
            units: size.units,
            has_passed,
        };
        self.sizes.add(size);
        Begun {
            running: self.order.running(),
            size,
        }
    }

    fn end(&mut self, client: &str, begun: Begun, now: Instant) {
        self.order.end(client);
        self.sizes.remove(begun.size);
        self.count_finished(now);
    }

    fn reject_one(&mut self, now: Instant) {
        if let Some(ticket) = self.order.reject_one() {
            let retry_after = self.retry_after(now);
            self.resolve(ticket, Err(QueueFull { retry_after }));
            self.begin_next();
        }
    }

    /// Tells a request that it has left the queue.
    fn resolve(&mut self, ticket: Ticket, result: Result<Begun, QueueFull>) {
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
    ) -> Poll<Result<Begun, QueueFull>> {
        let waiter = self.waiters.get_mut(&ticket);
        let waiter = waiter.expect("it is there until it has learned the result");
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
        self.begun.running
    }

    /// Gives the slot to a request of this size, for example after a reservation with an estimate.
    /// Returns false, and changes nothing, if the request is larger and does not fit.
    #[must_use]
    pub fn try_resize(&mut self, size: RequestSize) -> bool {
        let mut state = self.limit.locked();
        let held = &mut self.begun.size;
        let passed = if held.has_passed {
            state.first_size()
        } else {
            None
        };
        state.sizes.remove(*held);
        let fits = size.units <= held.units || state.sizes.fits(size, passed);
        if fits {
            held.units = size.units;
        }
        state.sizes.add(*held);
        state.begin_next();
        fits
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
        self.has_waited
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.limit.locked();
        let ticket = self.ticket;
        let waiter = ticket.and_then(|ticket| state.waiters.remove_entry(&ticket));
        let now = (self.limit.now)();
        match waiter {
            None => state.end(&self.client, self.begun, now),
            Some((ticket, waiter)) => match waiter.result {
                Some(Ok(begun)) => state.end(&self.client, begun, now),
                Some(Err(_)) => {}
                None => {
                    state.reservations -= usize::from(waiter.is_reservation);
                    state.order.withdraw(&self.client, ticket);
                }
            },
        }
        state.begin_next();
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
