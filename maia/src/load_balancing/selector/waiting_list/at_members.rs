//! Waiting for the first slot of any member. Reservations stand for the request in the queues of the members.

use super::queue::{Place, Queue, Request};
use super::waiter::Waiter;
use super::{QueueKey, Reservation, WaitingList};
use crate::load_balancing::selector::concurrency_limit::QueueFull;
use crate::values::id::NodeId;
use crate::values::time::Instant;
use crate::values::view::Member;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

/// A member that may run a request when that has waited for the time `after`.
pub(crate) struct Offer {
    pub(crate) member: Member,
    pub(crate) after: Duration,
}

/// A request in the list, until this is dropped or a request of another client takes its place.
struct AtMembers<'a, G, F, S> {
    list: &'a WaitingList<G>,
    queue: Arc<str>,
    client: Arc<str>,
    place: Place,
    offers: F,
    start: S,
}

impl<G> WaitingList<G> {
    /// Waits until a member grants a slot. `offers` returns the members that may run the request, without those that have refused a
    /// reservation lately. Returns `None` if there are none.
    pub(crate) async fn wait(
        &self,
        key: QueueKey<'_>,
        since: Instant,
        offers: impl Fn(&[NodeId]) -> Vec<Offer>,
        start: impl FnMut(Reservation<G>),
    ) -> Result<Option<(NodeId, G)>, QueueFull> {
        let queue = key.queue.into();
        let client = key.client.into();
        let place = self.enter(&queue, &client, since);
        self.first_slot(AtMembers {
            list: self,
            queue,
            client,
            place,
            offers,
            start,
        })
        .await
    }
}

impl<G, F, S> AtMembers<'_, G, F, S> {
    /// Changes the request, unless it has lost its place.
    fn change<T>(&self, change: impl FnOnce(&mut Request<G>) -> T) -> Result<T, QueueFull> {
        let changed = self.list.change(&self.queue, |queue| {
            queue.request(&self.client, self.place).map(change)
        });
        changed.flatten().ok_or(QueueFull::WITHOUT_RATE)
    }
}

impl<G, F, S> Waiter for AtMembers<'_, G, F, S>
where
    F: Fn(&[NodeId]) -> Vec<Offer>,
    S: FnMut(Reservation<G>),
{
    type Source = Member;
    type Slot = (NodeId, G);

    fn offers(&self, now: Instant) -> Vec<(Member, Instant)> {
        let (since, _) = self.place;
        let refusals = self.list.change(&self.queue, |queue| queue.refusals(now));
        let offers = (self.offers)(&refusals.unwrap_or_default()).into_iter();
        offers
            .map(|offer| (offer.member, since + offer.after))
            .collect()
    }

    fn stand_in(&mut self, members: Vec<Member>, now: Instant) -> Option<Instant> {
        let mut new = Vec::new();
        let retry = self.list.change(&self.queue, |queue| {
            if let Some(request) = queue.request(&self.client, self.place) {
                request.members = members.iter().map(|it| it.id().clone()).collect();
            }
            for member in members {
                if let Some(client) = queue.add_reservation(member.id(), &self.client, now) {
                    new.push((member, client));
                }
            }
            queue.next_retry(now)
        });
        for (member, client) in new {
            (self.start)(Reservation::new(self.list, &self.queue, member, client));
        }
        retry.flatten()
    }

    fn poll_news(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let news = self.change(|request| request.poll_news(context));
        news.unwrap_or(Poll::Ready(()))
    }

    fn take_slot(&mut self) -> Result<Option<(NodeId, G)>, QueueFull> {
        self.change(Request::take_grant)
    }

    fn is_from((id, _): &(NodeId, G), member: &Member) -> bool {
        member.id() == id
    }
}

impl<G, F, S> Drop for AtMembers<'_, G, F, S> {
    fn drop(&mut self) {
        let remove = |queue: &mut Queue<G>| queue.remove(&self.client, self.place);
        drop(self.list.change(&self.queue, remove));
    }
}
