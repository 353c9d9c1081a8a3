//! Waiting for the first slot of several servers of this member. That needs no messages: a request stands in all their queues.

use super::WaitingList;
use super::waiter::Waiter;
use crate::load_balancing::selector::concurrency_limit::{ConcurrencyLimit, Permit, QueueFull};
use crate::load_balancing::selector::size_limit::RequestSize;
use crate::values::time::Instant;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

/// A server that may run a waiting request: see [`WaitingList::acquire`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LimitOffer {
    /// Its slots.
    pub limit: Arc<ConcurrencyLimit>,
    /// The request takes one only when it has waited for this time in all.
    pub after: Duration,
    /// For how much longer the server takes no requests.
    pub paused_for: Duration,
    /// What the request needs of its [size limit](ConcurrencyLimit::set_size_limit).
    pub size: RequestSize,
}

type Ticket<'a> = Pin<Box<dyn Future<Output = Result<Permit, QueueFull>> + Send + 'a>>;

struct AtLimits<'a, F> {
    client: &'a str,
    /// How long the request had waited elsewhere at the `start`.
    age: Duration,
    start: Instant,
    is_reservation: bool,
    offers: F,
    tickets: Vec<(Arc<ConcurrencyLimit>, Ticket<'a>)>,
    result: Option<Result<Permit, QueueFull>>,
}

impl LimitOffer {
    /// The slots of `limit`, without a delay.
    pub fn new(limit: &Arc<ConcurrencyLimit>) -> Self {
        Self {
            limit: Arc::clone(limit),
            after: Duration::ZERO,
            paused_for: Duration::ZERO,
            size: RequestSize::default(),
        }
    }

    /// How much longer a request of this `age` waits before it may take a slot.
    pub fn delay(&self, age: Duration) -> Duration {
        self.after.saturating_sub(age).max(self.paused_for)
    }
}

impl<G> WaitingList<G> {
    /// Like [`ConcurrencyLimit::acquire_after`], for the first slot of several limits. `offers` names them, and is called again after each
    /// change. Returns `None` as soon as it names none. The request counts in the queues of the limits, and not in [`Self::waiting`].
    ///
    /// # Errors
    /// If the queue of one of the limits is full.
    pub async fn acquire(
        &self,
        client: &str,
        age: Duration,
        offers: impl Fn() -> Vec<LimitOffer>,
    ) -> Result<Option<Permit>, QueueFull> {
        self.first_slot(AtLimits::new(client, age, self.now(), offers))
            .await
    }

    /// The same for a [reservation](ConcurrencyLimit::reserve) of a gateway.
    ///
    /// # Errors
    /// As for [`acquire`](Self::acquire).
    pub async fn reserve(
        &self,
        client: &str,
        age: Duration,
        offers: impl Fn() -> Vec<LimitOffer>,
    ) -> Result<Option<Permit>, QueueFull> {
        let mut waiter = AtLimits::new(client, age, self.now(), offers);
        waiter.is_reservation = true;
        self.first_slot(waiter).await
    }
}

impl<'a, F> AtLimits<'a, F> {
    fn new(client: &'a str, age: Duration, start: Instant, offers: F) -> Self {
        Self {
            client,
            age,
            start,
            is_reservation: false,
            offers,
            tickets: Vec::new(),
            result: None,
        }
    }

    fn age(&self, now: Instant) -> Duration {
        self.age.saturating_add(now.since(self.start))
    }

    fn ticket(&self, limit: Arc<ConcurrencyLimit>, size: RequestSize, age: Duration) -> Ticket<'a> {
        let Self {
            client,
            is_reservation,
            ..
        } = *self;
        Box::pin(async move { limit.wait(client, age, size, is_reservation).await })
    }
}

impl<F: Fn() -> Vec<LimitOffer>> Waiter for AtLimits<'_, F> {
    type Source = LimitOffer;
    type Slot = Permit;

    fn offers(&self, now: Instant) -> Vec<(Self::Source, Instant)> {
        let timed = |offer: LimitOffer| {
            let due = now + offer.delay(self.age(now));
            (offer, due)
        };
        (self.offers)().into_iter().map(timed).collect()
    }

    fn stand_in(&mut self, offers: Vec<Self::Source>, now: Instant) -> Option<Instant> {
        self.tickets
            .retain(|(own, _)| offers.iter().any(|offer| Arc::ptr_eq(&offer.limit, own)));
        for LimitOffer { limit, size, .. } in offers {
            if !self.tickets.iter().any(|(own, _)| Arc::ptr_eq(own, &limit)) {
                let ticket = self.ticket(Arc::clone(&limit), size, self.age(now));
                self.tickets.push((limit, ticket));
            }
        }
        None
    }

    fn poll_news(&mut self, context: &mut Context<'_>) -> Poll<()> {
        for (place, (_, ticket)) in self.tickets.iter_mut().enumerate() {
            if let Poll::Ready(result) = ticket.as_mut().poll(context) {
                self.result = Some(result);
                drop(self.tickets.remove(place));
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }

    fn take_slot(&mut self) -> Result<Option<Permit>, QueueFull> {
        self.result.take().transpose()
    }

    fn is_from(permit: &Permit, offer: &Self::Source) -> bool {
        permit.is_of(&offer.limit)
    }
}
