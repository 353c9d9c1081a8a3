//! Late binding: a request that finds no free slot waits at its gateway, and goes to the member that has one first.
//! (Ousterhout, Wendell, Zaharia and Stoica, “Sparrow: Distributed, Low Latency Scheduling”, 2013, section 3.3.)
//!
//! This file is the side of the requests. A `reservation` asks a member for slots, and the `queue` decides for which client.

mod queue;
mod reservation;
#[cfg(test)]
#[cfg(feature = "tokio")]
mod tests;

pub use reservation::Reservation;

use crate::driver::{Clock, ReadClock};
use crate::id::NodeId;
use crate::selector::concurrency_limit::QueueFull;
use crate::selector::health::locked;
use crate::time::Instant;
use crate::view::Member;
use queue::{Place, Queue, REVIEW_INTERVAL, Request};
use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

type Sleep = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The requests that wait at this node for a slot of any member: see [`Choices::wait`](crate::Choices::wait). Clones share the requests.
///
/// `G` is your type for a slot that a member has granted. It is dropped if no request needs it, and should then give the slot back.
pub struct WaitingList<G> {
    shared: Arc<Shared<G>>,
}

/// Where a request stands in a [`WaitingList`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueKey<'a> {
    /// Names the requests that can use each other's slots, such as those for one service or model.
    pub queue: &'a str,
    /// Whose request it is. The clients of a queue take turns, and have at most eight reservations at a member together.
    pub client: &'a str,
}

struct Shared<G> {
    queues: Mutex<Queues<G>>,
    max_waiting: usize,
    now: ReadClock,
    sleep_until: Box<dyn Fn(Instant) -> Sleep + Send + Sync>,
}

struct Queues<G> {
    by_name: BTreeMap<Arc<str>, Queue<G>>,
    last_id: u64,
}

/// A member that may run a request when that has waited for the time `after`.
pub(super) struct Offer {
    pub(super) member: Member,
    pub(super) after: Duration,
}

/// A request in the list, until this is dropped or a request of another client takes its place.
struct Entry<'a, G> {
    list: &'a WaitingList<G>,
    queue: Arc<str>,
    client: Arc<str>,
    place: Place,
}

impl<G> WaitingList<G> {
    /// An empty list for any number of requests. It starts no task and opens no socket.
    pub fn new(clock: impl Clock) -> Self {
        Self::with_limit(usize::MAX, clock)
    }

    /// An empty list for at most `max_waiting` requests. If one more comes, the client with the most requests loses its last one.
    pub fn with_limit(max_waiting: usize, clock: impl Clock) -> Self {
        let clock = Arc::new(clock);
        let timer = Arc::clone(&clock);
        let shared = Arc::new(Shared {
            queues: Mutex::new(Queues {
                by_name: BTreeMap::new(),
                last_id: 0,
            }),
            max_waiting,
            now: Arc::new(move || clock.now()),
            sleep_until: Box::new(move |deadline| Box::pin(timer.sleep_until(deadline))),
        });
        Self { shared }
    }

    /// How many requests wait.
    pub fn waiting(&self) -> usize {
        locked(&self.shared.queues).waiting()
    }

    /// The name of each queue in which requests wait, with their number.
    pub fn queues(&self) -> Vec<(String, usize)> {
        let mut counts = Vec::new();
        for (name, queue) in &locked(&self.shared.queues).by_name {
            if queue.waiting() > 0 {
                counts.push((name.to_string(), queue.waiting()));
            }
        }
        counts
    }

    /// How many reservations are kept.
    pub fn reservations(&self) -> usize {
        let queues = locked(&self.shared.queues);
        queues.by_name.values().map(Queue::reservations).sum()
    }

    pub(super) fn now(&self) -> Instant {
        (self.shared.now)()
    }

    /// Waits until a member grants a slot. `offers` returns the members that may run the request, without those that have refused a
    /// reservation lately. Returns `None` if there are none.
    pub(super) async fn wait(
        &self,
        key: QueueKey<'_>,
        since: Instant,
        offers: impl Fn(&[NodeId]) -> Vec<Offer>,
        mut start: impl FnMut(Reservation<G>),
    ) -> Result<Option<(NodeId, G)>, QueueFull> {
        let entry = self.enter(key, since);
        loop {
            let now = self.now();
            let grant = entry.change(Request::take_grant)?;
            let refusals = self.change(&entry.queue, |queue| queue.refusals(now));
            let offers = offers(&refusals.unwrap_or_default());
            // The member may have failed other requests since it was asked.
            let is_offered = |id: &NodeId| offers.iter().any(|offer| offer.member.id() == id);
            let grant = grant.filter(|(id, _)| is_offered(id));
            if grant.is_some() || offers.is_empty() {
                return Ok(grant);
            }
            let times = offers.iter().map(|offer| since + offer.after);
            let times = times.filter(|at| *at > now);
            let deadline = times.fold(now + REVIEW_INTERVAL, Instant::min);
            let due = offers.into_iter().filter(|it| since + it.after <= now);
            let reservations = entry.offer_to(due.map(|offer| offer.member).collect(), now);
            reservations.into_iter().for_each(&mut start);
            let mut timer = (self.shared.sleep_until)(deadline);
            poll_fn(|context| match entry.poll_news(context) {
                Poll::Pending => timer.as_mut().poll(context),
                ready => ready,
            })
            .await;
        }
    }

    fn enter(&self, key: QueueKey<'_>, since: Instant) -> Entry<'_, G> {
        let mut queues = locked(&self.shared.queues);
        queues.last_id += 1;
        let entry = Entry {
            list: self,
            queue: key.queue.into(),
            client: key.client.into(),
            place: (since, queues.last_id),
        };
        let queue = queues.by_name.entry(Arc::clone(&entry.queue)).or_default();
        queue.add(&entry.client, entry.place);
        let is_full = queues.waiting() > self.shared.max_waiting;
        let rejected = is_full.then(|| queues.reject_one()).flatten();
        drop(queues);
        if let Some(mut request) = rejected {
            request.wake();
        }
        entry
    }

    /// Changes a queue, which exists as long as it has a request or a reservation. `change` must not drop a grant: that runs code of the
    /// user under the lock.
    fn change<T>(&self, name: &str, change: impl FnOnce(&mut Queue<G>) -> T) -> Option<T> {
        locked(&self.shared.queues).change(name, change)
    }
}

impl<G> Queues<G> {
    fn waiting(&self) -> usize {
        self.by_name.values().map(Queue::waiting).sum()
    }

    fn change<T>(&mut self, name: &str, change: impl FnOnce(&mut Queue<G>) -> T) -> Option<T> {
        let queue = self.by_name.get_mut(name)?;
        let result = change(queue);
        if queue.waiting() == 0 && queue.reservations() == 0 {
            self.by_name.remove(name);
        }
        Some(result)
    }

    /// Removes the last request of the client that has the most in all queues.
    fn reject_one(&mut self) -> Option<Request<G>> {
        let mut clients = BTreeMap::new();
        for (name, queue) in &self.by_name {
            for (client, count, last) in queue.clients() {
                let (all, latest) = clients.entry(client).or_insert((0, (last, name)));
                *all += count;
                *latest = (*latest).max((last, name));
            }
        }
        let (client, (_, (place, name))) = clients.into_iter().max_by_key(|(_, share)| *share)?;
        let (client, name) = (Arc::clone(client), Arc::clone(name));
        self.change(&name, |queue| queue.remove(&client, place))?
    }
}

impl<G> Entry<'_, G> {
    /// Changes the request, unless it has lost its place.
    fn change<T>(&self, change: impl FnOnce(&mut Request<G>) -> T) -> Result<T, QueueFull> {
        let changed = self.list.change(&self.queue, |queue| {
            queue.request(&self.client, self.place).map(change)
        });
        changed.flatten().ok_or(QueueFull::WITHOUT_RATE)
    }

    /// These members may run the request from now on. Returns the reservations to make for that.
    fn offer_to(&self, members: Vec<Member>, now: Instant) -> Vec<Reservation<G>> {
        let mut new = Vec::new();
        self.list.change(&self.queue, |queue| {
            if let Some(request) = queue.request(&self.client, self.place) {
                request.members = members.iter().map(|it| it.id().clone()).collect();
            }
            for member in members {
                if let Some(client) = queue.add_reservation(member.id(), &self.client, now) {
                    new.push((member, client));
                }
            }
        });
        let reservation =
            |(member, client)| Reservation::new(self.list, &self.queue, member, client);
        new.into_iter().map(reservation).collect()
    }

    /// Ready if a member has granted a slot, all have refused, or the request has lost its place.
    fn poll_news(&self, context: &Context<'_>) -> Poll<()> {
        let news = self.change(|request| request.poll_news(context));
        news.unwrap_or(Poll::Ready(()))
    }
}

impl<G> Drop for Entry<'_, G> {
    fn drop(&mut self) {
        let remove = |queue: &mut Queue<G>| queue.remove(&self.client, self.place);
        drop(self.list.change(&self.queue, remove));
    }
}

impl<G> Clone for WaitingList<G> {
    fn clone(&self) -> Self {
        let shared = Arc::clone(&self.shared);
        Self { shared }
    }
}

impl<G> fmt::Debug for WaitingList<G> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WaitingList")
            .field("waiting", &self.waiting())
            .field("reservations", &self.reservations())
            .finish()
    }
}
