//! Late binding: a request that finds no free slot waits at its gateway, and goes to the member that has one first.
//! (Ousterhout, Wendell, Zaharia and Stoica, “Sparrow: Distributed, Low Latency Scheduling”, 2013, section 3.3.)
//!
//! Each request is a `waiter`, `at_members` or `at_limits` of this member. A `reservation` asks a member for slots, and the `queue` decides
//! for which client.

mod at_limits;
mod at_members;
mod queue;
mod reservation;
#[cfg(test)]
#[cfg(feature = "tokio")]
mod tests;
mod waiter;

pub use at_limits::LimitOffer;
pub(super) use at_members::Offer;
pub use reservation::Reservation;

use crate::load_balancing::selector::changes::Changes;
use crate::load_balancing::selector::health::locked;
use crate::values::clock::{Clock, ReadClock};
use crate::values::time::Instant;
use queue::{Place, Queue, Request};
use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex};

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
    changes: Option<Changes>,
    now: ReadClock,
    sleep_until: Box<dyn Fn(Instant) -> Sleep + Send + Sync>,
}

struct Queues<G> {
    by_name: BTreeMap<Arc<str>, Queue<G>>,
    last_id: u64,
}

impl<G> WaitingList<G> {
    /// An empty list for any number of requests. It starts no task and opens no socket.
    pub fn new(clock: impl Clock) -> Self {
        Self::with_limit(usize::MAX, clock)
    }

    /// An empty list for at most `max_waiting` requests. If one more comes, the client with the most requests loses its last one.
    pub fn with_limit(max_waiting: usize, clock: impl Clock) -> Self {
        Self::build(max_waiting, clock, None)
    }

    /// The same for a program that reports `changes`, for example [those of its members](super::LoadTracker::changes). Its requests then
    /// react at once, and otherwise sleep. In other lists, they look for changes twice a second.
    pub fn following(changes: &Changes, max_waiting: usize, clock: impl Clock) -> Self {
        Self::build(max_waiting, clock, Some(changes.clone()))
    }

    fn build(max_waiting: usize, clock: impl Clock, changes: Option<Changes>) -> Self {
        let clock = Arc::new(clock);
        let timer = Arc::clone(&clock);
        let shared = Arc::new(Shared {
            queues: Mutex::new(Queues {
                by_name: BTreeMap::new(),
                last_id: 0,
            }),
            max_waiting,
            changes,
            now: Arc::new(move || clock.now()),
            sleep_until: Box::new(move |deadline| Box::pin(timer.sleep_until(deadline))),
        });
        Self { shared }
    }

    /// How many requests wait.
    pub fn waiting(&self) -> usize {
        locked(&self.shared.queues).waiting()
    }

    /// How many requests wait in the queue with this name.
    pub fn waiting_in(&self, queue: &str) -> usize {
        self.change(queue, |queue| queue.waiting()).unwrap_or(0)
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

    fn enter(&self, queue: &Arc<str>, client: &Arc<str>, since: Instant) -> Place {
        let mut queues = locked(&self.shared.queues);
        queues.last_id += 1;
        let place = (since, queues.last_id);
        queues
            .by_name
            .entry(Arc::clone(queue))
            .or_default()
            .add(client, place);
        let is_full = queues.waiting() > self.shared.max_waiting;
        let rejected = is_full.then(|| queues.reject_one()).flatten();
        drop(queues);
        if let Some(mut request) = rejected {
            request.wake();
        }
        place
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
