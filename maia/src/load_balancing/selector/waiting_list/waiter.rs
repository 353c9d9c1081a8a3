//! The one loop in which requests and reservations wait for the first of several slots. It runs only when there is news: a slot, a
//! [change](crate::selector::Changes), or the end of a delay.

use super::WaitingList;
use crate::load_balancing::selector::changes::Subscription;
use crate::load_balancing::selector::concurrency_limit::QueueFull;
use crate::values::time::Instant;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;

/// Changes that follow each other within this time are handled together. A server that fails each second request causes thousands.
const COALESCING: Duration = Duration::from_millis(100);

/// A list that follows no changes assumes one after this time.
const ASSUMED_CHANGE: Duration = Duration::from_millis(500);

/// A request that stands in the queues of several sources of slots: of members, or of concurrency limits.
pub(super) trait Waiter {
    type Source;
    type Slot;

    /// The sources that may run the request, each with the time from which it may.
    fn offers(&self, now: Instant) -> Vec<(Self::Source, Instant)>;

    /// Stands in the queues of exactly these sources from now on. Returns when to try one again that has refused.
    fn stand_in(&mut self, sources: Vec<Self::Source>, now: Instant) -> Option<Instant>;

    /// Ready if a source has granted a slot, or has refused.
    fn poll_news(&mut self, context: &mut Context<'_>) -> Poll<()>;

    fn take_slot(&mut self) -> Result<Option<Self::Slot>, QueueFull>;

    fn is_from(slot: &Self::Slot, source: &Self::Source) -> bool;
}

impl<G> WaitingList<G> {
    /// Returns the first slot that `waiter` gets, or `None` as soon as it has no offer.
    pub(super) async fn first_slot<W: Waiter>(
        &self,
        mut waiter: W,
    ) -> Result<Option<W::Slot>, QueueFull> {
        let mut changes = self.shared.changes.as_ref().map(|it| it.subscribe());
        let mut last_change = None;
        loop {
            let now = self.now();
            let slot = waiter.take_slot()?;
            let offers = waiter.offers(now);
            if offers.is_empty() {
                return Ok(None);
            }
            let (due, later): (Vec<_>, Vec<_>) = offers.into_iter().partition(|(_, at)| *at <= now);
            let due: Vec<_> = due.into_iter().map(|(source, _)| source).collect();
            // A server that has just failed has all its slots free.
            if let Some(slot) =
                slot.filter(|slot| due.iter().any(|source| W::is_from(slot, source)))
            {
                return Ok(Some(slot));
            }
            let retry = waiter.stand_in(due, now);
            let next_offer = later.into_iter().map(|(_, at)| at).chain(retry).min();
            let mut delay = pin!(self.sleep_until(next_offer));
            let mut change = pin!(self.next_change(changes.as_mut(), &mut last_change));
            poll_fn(|context| {
                if waiter.poll_news(context).is_ready() || delay.as_mut().poll(context).is_ready() {
                    return Poll::Ready(());
                }
                change.as_mut().poll(context)
            })
            .await;
        }
    }

    async fn next_change(
        &self,
        changes: Option<&mut Subscription<'_>>,
        last: &mut Option<Instant>,
    ) {
        let Some(changes) = changes else {
            return self.sleep_until(Some(self.now() + ASSUMED_CHANGE)).await;
        };
        poll_fn(|context| changes.poll(context)).await;
        if let Some(last) = last.filter(|last| self.now().since(*last) < COALESCING) {
            self.sleep_until(Some(last + COALESCING)).await;
        }
        *last = Some(self.now());
    }

    async fn sleep_until(&self, deadline: Option<Instant>) {
        match deadline {
            Some(deadline) => (self.shared.sleep_until)(deadline).await,
            None => pending().await,
        }
    }
}
