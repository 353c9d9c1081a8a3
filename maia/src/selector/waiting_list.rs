//! Late binding: a request that finds no free slot waits at its gateway, and goes to the member that has one first.
//!
//! The gateway keeps one reservation at each member for all waiting requests of a kind, and gives each granted slot to the oldest of them.
//! (Ousterhout, Wendell, Zaharia and Stoica, “Sparrow: Distributed, Low Latency Scheduling”, 2013, section 3.3.)

use crate::driver::{Clock, ReadClock};
use crate::id::NodeId;
use crate::selector::health::locked;
use crate::time::Instant;
use crate::view::Member;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::poll_fn;
use std::mem::take;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// How often a waiting request looks which members can run it, and how long it avoids one that has refused a reservation.
const REVIEW_INTERVAL: Duration = Duration::from_millis(500);

/// How often a reservation looks whether a request still needs it. It is not withdrawn at once, because the next request would have to
/// make it again, and because a slot that is granted at that moment stays held.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

type Sleep = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The requests that wait at this node for a slot of any member: see [`Choices::wait`](crate::Choices::wait). Clones share the requests.
///
/// `G` is your type for a slot that a member has granted. It is dropped if no request needs it, and should then give the slot back.
pub struct WaitingList<G> {
    shared: Arc<Shared<G>>,
}

struct Shared<G> {
    queues: Mutex<Queues<G>>,
    now: ReadClock,
    sleep_until: Box<dyn Fn(Instant) -> Sleep + Send + Sync>,
}

struct Queues<G> {
    by_name: BTreeMap<Arc<str>, Queue<G>>,
    last_id: u64,
}

/// Requests that can use each other's slots.
struct Queue<G> {
    requests: BTreeMap<Place, Request<G>>,
    /// The members at which a [`Reservation`] is kept.
    reserved: BTreeSet<NodeId>,
}

/// Since when a request waits, and a number that tells it from others.
type Place = (Instant, u64);

struct Request<G> {
    /// The members that may run it now.
    members: Vec<NodeId>,
    /// The members that have refused a reservation since it last looked.
    refusals: Vec<NodeId>,
    grant: Option<(NodeId, G)>,
    waker: Option<Waker>,
}

/// A member that may run a request when that has waited for the time `after`.
pub(super) struct Offer {
    pub(super) member: Member,
    pub(super) after: Duration,
}

/// A request in the list, until this is dropped.
struct Entry<'a, G> {
    list: &'a WaitingList<G>,
    queue: Arc<str>,
    place: Place,
}

/// The task to keep a reservation at one member, for as long as requests wait for it. Spawn [`Reservation::keep`].
#[must_use = "the member gets no reservation unless `keep` runs"]
pub struct Reservation<G> {
    list: WaitingList<G>,
    queue: Arc<str>,
    member: Member,
    is_kept: bool,
}

impl<G> WaitingList<G> {
    /// An empty list. It starts no task and opens no socket.
    pub fn new(clock: impl Clock) -> Self {
        let clock = Arc::new(clock);
        let timer = Arc::clone(&clock);
        let shared = Arc::new(Shared {
            queues: Mutex::new(Queues {
                by_name: BTreeMap::new(),
                last_id: 0,
            }),
            now: Arc::new(move || clock.now()),
            sleep_until: Box::new(move |deadline| Box::pin(timer.sleep_until(deadline))),
        });
        Self { shared }
    }

    /// How many requests wait.
    pub fn waiting(&self) -> usize {
        let queues = locked(&self.shared.queues);
        queues.by_name.values().map(|it| it.requests.len()).sum()
    }

    /// How many reservations are kept.
    pub fn reservations(&self) -> usize {
        let queues = locked(&self.shared.queues);
        queues.by_name.values().map(|it| it.reserved.len()).sum()
    }

    pub(super) fn now(&self) -> Instant {
        (self.shared.now)()
    }

    /// Waits until a member grants a slot. `offers` returns the members that may run the request, without those that have refused a
    /// reservation lately. Returns `None` if there are none.
    pub(super) async fn wait(
        &self,
        queue: &str,
        since: Instant,
        offers: impl Fn(&[NodeId]) -> Vec<Offer>,
        mut start: impl FnMut(Reservation<G>),
    ) -> Option<(NodeId, G)> {
        let entry = self.enter(queue, since);
        let (mut refusals, mut review) = (Vec::new(), self.now() + REVIEW_INTERVAL);
        loop {
            let grant = entry.change(|request| {
                refusals.append(&mut request.refusals);
                request.grant.take()
            });
            let (offers, now) = (offers(&refusals), self.now());
            // The member may have failed other requests since it was asked.
            let is_offered = |id: &NodeId| offers.iter().any(|offer| offer.member.id() == id);
            let grant = grant.filter(|(id, _)| is_offered(id));
            if grant.is_some() || offers.is_empty() {
                return grant;
            }
            if now >= review {
                refusals.clear();
                review = now + REVIEW_INTERVAL;
            }
            let times = offers.iter().map(|offer| since + offer.after);
            let deadline = times.filter(|at| *at > now).fold(review, Instant::min);
            let due = offers.into_iter().filter(|it| since + it.after <= now);
            let reservations = entry.offer_to(due.map(|offer| offer.member).collect());
            reservations.into_iter().for_each(&mut start);
            let mut timer = (self.shared.sleep_until)(deadline);
            poll_fn(|context| match entry.poll_news(context) {
                Poll::Pending => timer.as_mut().poll(context),
                ready => ready,
            })
            .await;
        }
    }

    fn enter(&self, queue: &str, since: Instant) -> Entry<'_, G> {
        let mut queues = locked(&self.shared.queues);
        queues.last_id += 1;
        let (queue, place) = (Arc::from(queue), (since, queues.last_id));
        let request = Request {
            members: Vec::new(),
            refusals: Vec::new(),
            grant: None,
            waker: None,
        };
        let waiting = queues.by_name.entry(Arc::clone(&queue));
        let waiting = waiting.or_insert_with(|| Queue {
            requests: BTreeMap::new(),
            reserved: BTreeSet::new(),
        });
        waiting.requests.insert(place, request);
        Entry {
            list: self,
            queue,
            place,
        }
    }

    /// Changes a queue, which exists as long as it has a request or a reservation. `change` must not drop a grant: that runs code of the
    /// user under the lock.
    fn change<T>(&self, name: &str, change: impl FnOnce(&mut Queue<G>) -> T) -> T {
        let queues = &mut locked(&self.shared.queues).by_name;
        let queue = queues.get_mut(name);
        let queue = queue.expect("the caller has a request or a reservation in it");
        let result = change(queue);
        if queue.requests.is_empty() && queue.reserved.is_empty() {
            queues.remove(name);
        }
        result
    }
}

impl<G> Queue<G> {
    /// The requests that `member` may run, the oldest first.
    fn requests_for<'a>(
        &'a mut self,
        member: &'a NodeId,
    ) -> impl Iterator<Item = (&'a Place, &'a mut Request<G>)> {
        let requests = self.requests.iter_mut();
        requests.filter(|(_, request)| request.grant.is_none() && request.members.contains(member))
    }
}

impl<G> Request<G> {
    fn wake(&mut self) {
        self.waker.take().into_iter().for_each(Waker::wake);
    }
}

impl<G> Entry<'_, G> {
    fn change<T>(&self, change: impl FnOnce(&mut Request<G>) -> T) -> T {
        self.list.change(&self.queue, |queue| {
            let request = queue.requests.get_mut(&self.place);
            change(request.expect("it is there until the entry is dropped"))
        })
    }

    /// These members may run the request from now on. Returns the reservations that do not exist yet.
    fn offer_to(&self, mut members: Vec<Member>) -> Vec<Reservation<G>> {
        let ids = members.iter().map(|member| member.id().clone()).collect();
        self.change(|request| request.members = ids);
        self.list.change(&self.queue, |queue| {
            members.retain(|member| queue.reserved.insert(member.id().clone()));
        });
        let reservation = |member| Reservation {
            list: self.list.clone(),
            queue: Arc::clone(&self.queue),
            member,
            is_kept: true,
        };
        members.into_iter().map(reservation).collect()
    }

    /// Ready if a member has granted a slot or refused a reservation.
    fn poll_news(&self, context: &Context<'_>) -> Poll<()> {
        self.change(|request| {
            if request.grant.is_some() || !request.refusals.is_empty() {
                return Poll::Ready(());
            }
            request.waker = Some(context.waker().clone());
            Poll::Pending
        })
    }
}

impl<G> Drop for Entry<'_, G> {
    fn drop(&mut self) {
        let remove = |queue: &mut Queue<G>| queue.requests.remove(&self.place);
        drop(self.list.change(&self.queue, remove));
    }
}

impl<G> Reservation<G> {
    /// The member to ask for slots.
    pub fn member(&self) -> &Member {
        &self.member
    }

    /// Reserves one slot after the other, until no request waits for the member.
    ///
    /// `reserve` gets the age of the oldest request. It asks the member, which calls
    /// [`ConcurrencyLimit::reserve`](crate::selector::ConcurrencyLimit::reserve), and returns when the member holds a slot. It returns
    /// `None` if the member refuses or cannot be reached; requests then ask again after half a second. Its future is dropped if no request
    /// needs the slot any more.
    pub async fn keep<F: Future<Output = Option<G>>>(
        mut self,
        mut reserve: impl FnMut(Duration) -> F,
    ) {
        while let Some(age) = self.age_or_end() {
            let (mut reserving, mut idle) = (pin!(reserve(age)), pin!(self.wait_until_idle()));
            let grant = poll_fn(|context| match reserving.as_mut().poll(context) {
                Poll::Pending => idle.as_mut().poll(context).map(|()| None),
                ready => ready,
            });
            match grant.await {
                Some(grant) => self.give(grant),
                None => return,
            }
        }
    }

    /// The age of the oldest request for the member. Without one, the reservation ends under the same lock, so that the next request
    /// makes a new one.
    fn age_or_end(&mut self) -> Option<Duration> {
        let id = self.member.id();
        let since = self.list.change(&self.queue, |queue| {
            let since = queue.requests_for(id).next().map(|((since, _), _)| *since);
            if since.is_none() {
                queue.reserved.remove(id);
            }
            since
        });
        self.is_kept = since.is_some();
        Some(self.list.now().since(since?))
    }

    async fn wait_until_idle(&self) {
        let is_needed =
            |queue: &mut Queue<G>| queue.requests_for(self.member.id()).next().is_some();
        loop {
            (self.list.shared.sleep_until)(self.list.now() + IDLE_INTERVAL).await;
            if !self.list.change(&self.queue, is_needed) {
                return;
            }
        }
    }

    /// Gives a slot to the oldest request for the member, or drops it.
    fn give(&self, grant: G) {
        let id = self.member.id();
        let unused = self.list.change(&self.queue, |queue| {
            let Some((_, request)) = queue.requests_for(id).next() else {
                return Some(grant);
            };
            request.grant = Some((id.clone(), grant));
            request.wake();
            None
        });
        drop(unused);
    }
}

/// A reservation that ends while requests wait for it counts as refused.
impl<G> Drop for Reservation<G> {
    fn drop(&mut self) {
        if !take(&mut self.is_kept) {
            return;
        }
        let id = self.member.id();
        self.list.change(&self.queue, |queue| {
            queue.reserved.remove(id);
            for (_, request) in queue.requests_for(id) {
                request.refusals.push(id.clone());
                request.wake();
            }
        });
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

impl<G> fmt::Debug for Reservation<G> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reservation")
            .field("queue", &self.queue)
            .field("member", self.member.id())
            .finish_non_exhaustive()
    }
}
