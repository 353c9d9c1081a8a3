//! Requests that can use each other's slots: in whose name slots are reserved, and who gets them.
//!
//! A member orders the clients of all gateways by how long their requests have run, so each reservation is in the name of one client. It
//! also needs a connection, so only the clients whose turn comes first have one. Clients with several requests cannot take all of them: a
//! single question is in the queue of each member at once, and waits for one running request.

use crate::load_balancing::selector::held_slots::MAX_GRANT;
use crate::values::id::NodeId;
use crate::values::time::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// How long a member is avoided that has refused a reservation.
const REFUSAL_PAUSE: Duration = Duration::from_millis(500);

/// How many reservations at one member are for clients with several requests. As many again are for clients with one.
const RESERVATIONS: usize = 4;

/// Since when a request waits, and a number that tells it from others.
pub(super) type Place = (Instant, u64);

pub(super) struct Queue<G> {
    /// Those with requests.
    clients: BTreeMap<Arc<str>, Client<G>>,
    waiting: usize,
    members: BTreeMap<NodeId, Reserved>,
}

struct Client<G> {
    requests: BTreeMap<Place, Request<G>>,
    /// When it last got a slot. That puts it behind the others.
    served: Instant,
}

/// The reservations at one member.
#[derive(Default)]
struct Reserved {
    /// In whose names they are. Such a client may have got its slot elsewhere since.
    clients: BTreeSet<Arc<str>>,
    /// It gets no new ones before this time, because it has refused one.
    refused_until: Instant,
}

pub(super) struct Request<G> {
    /// The members that may run it now.
    pub(super) members: Vec<NodeId>,
    grant: Option<(NodeId, G)>,
    /// Whether one of its members has refused since it last looked.
    is_refused: bool,
    waker: Option<Waker>,
}

impl<G> Default for Queue<G> {
    fn default() -> Self {
        Self {
            clients: BTreeMap::new(),
            waiting: 0,
            members: BTreeMap::new(),
        }
    }
}

impl<G> Queue<G> {
    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }

    pub(super) fn reservations(&self) -> usize {
        self.members.values().map(|it| it.clients.len()).sum()
    }

    /// Each client, with the number of its requests and the place of the last.
    pub(super) fn clients(&self) -> impl Iterator<Item = (&Arc<str>, usize, Place)> {
        self.clients.iter().filter_map(|(name, client)| {
            let (last, _) = client.requests.last_key_value()?;
            Some((name, client.requests.len(), *last))
        })
    }

    pub(super) fn add(&mut self, client: &Arc<str>, place: Place) {
        let client = self.clients.entry(Arc::clone(client));
        let client = client.or_insert_with(|| Client {
            requests: BTreeMap::new(),
            served: Instant::default(),
        });
        let request = Request {
            members: Vec::new(),
            grant: None,
            is_refused: false,
            waker: None,
        };
        client.requests.insert(place, request);
        self.waiting += 1;
    }

    pub(super) fn remove(&mut self, client: &str, place: Place) -> Option<Request<G>> {
        let requests = &mut self.clients.get_mut(client)?.requests;
        let request = requests.remove(&place)?;
        if requests.is_empty() {
            self.clients.remove(client);
        }
        self.waiting -= 1;
        Some(request)
    }

    pub(super) fn request(&mut self, client: &str, place: Place) -> Option<&mut Request<G>> {
        self.clients.get_mut(client)?.requests.get_mut(&place)
    }

    /// The members that have refused lately, and have no reservation left.
    pub(super) fn refusals(&mut self, now: Instant) -> Vec<NodeId> {
        self.members
            .retain(|_, it| !it.clients.is_empty() || it.refused_until > now);
        let refused = self.members.iter().filter(|(_, it)| it.clients.is_empty());
        refused.map(|(member, _)| member.clone()).collect()
    }

    /// When the next member may be asked again that has refused.
    pub(super) fn next_retry(&self, now: Instant) -> Option<Instant> {
        let times = self.members.values().map(|it| it.refused_until);
        times.filter(|until| *until > now).min()
    }

    /// How many slots of `member` the reservation of `client` can use: one for each of its requests, and of the clients without a reservation.
    pub(super) fn demand(&self, member: &NodeId, client: &str) -> usize {
        let clients = self
            .clients
            .iter()
            .filter(|(name, _)| ***name == *client || !self.is_reserved(member, name));
        let requests = clients.flat_map(|(_, client)| client.requests.values());
        requests
            .filter(|it| it.waits_for(member))
            .take(MAX_GRANT)
            .count()
    }

    /// Adds a reservation at `member` if `client` needs one, and there is room for it. Returns in whose name it is: another client may have
    /// waited longer for that room.
    pub(super) fn add_reservation(
        &mut self,
        member: &NodeId,
        client: &str,
        now: Instant,
    ) -> Option<Arc<str>> {
        let reserved = self.members.get(member);
        if reserved.is_some_and(|it| it.refused_until > now || it.clients.contains(client)) {
            return None;
        }
        if !self.has_room(member, self.has_several(client)) {
            return None;
        }
        self.reserve_for_next(member)
    }

    /// Ends the reservation of `client`, and makes one for the next client. That may be the same.
    pub(super) fn renew_reservation(&mut self, member: &NodeId, client: &str) -> Option<Arc<str>> {
        self.members.get_mut(member)?.clients.remove(client);
        self.reserve_for_next(member)
    }

    /// The member has refused the reservation of `client`.
    pub(super) fn refuse(&mut self, member: &NodeId, client: &str, now: Instant) {
        let reserved = self.members.entry(member.clone()).or_default();
        reserved.clients.remove(client);
        reserved.refused_until = now + REFUSAL_PAUSE;
        let clients = self.clients.values_mut();
        for request in clients.flat_map(|client| client.requests.values_mut()) {
            if request.waits_for(member) {
                request.is_refused = true;
                request.wake();
            }
        }
    }

    /// Since when the oldest request of `client` waits that `member` may run.
    pub(super) fn since(&self, member: &NodeId, client: &str) -> Option<Instant> {
        let (since, _) = self.clients.get(client)?.oldest_for(member)?;
        Some(since)
    }

    /// Who gets a slot that was reserved for `client`. If that one needs it no longer, it stands in for the clients without a reservation.
    /// If there are none, the member should decide who is next: it knows the clients of other gateways too.
    pub(super) fn recipient(&self, member: &NodeId, client: &Arc<str>) -> Option<Arc<str>> {
        if self.since(member, client).is_some() {
            return Some(Arc::clone(client));
        }
        self.next(member, |name| !self.is_reserved(member, name))?;
        self.next(member, |_| true)
    }

    /// Gives a slot that was reserved for `client` to a request. Returns it if none needs it.
    pub(super) fn give(
        &mut self,
        member: &NodeId,
        client: &Arc<str>,
        grant: G,
        now: Instant,
    ) -> Option<G> {
        let name = self.recipient(member, client);
        let Some(client) = name.and_then(|name| self.clients.get_mut(&name)) else {
            return Some(grant);
        };
        let Some(request) = client.requests.values_mut().find(|it| it.waits_for(member)) else {
            return Some(grant);
        };
        request.grant = Some((member.clone(), grant));
        request.wake();
        client.served = now;
        None
    }

    /// Gives a further slot of a grant to the client whose turn it is. Returns it if no request needs it.
    pub(super) fn give_to_next(&mut self, member: &NodeId, grant: G, now: Instant) -> Option<G> {
        match self.next(member, |_| true) {
            Some(client) => self.give(member, &client, grant, now),
            None => Some(grant),
        }
    }

    fn reserve_for_next(&mut self, member: &NodeId) -> Option<Arc<str>> {
        let room = [false, true].map(|has_several| self.has_room(member, has_several));
        let next = self.next(member, |name| {
            room[usize::from(self.has_several(name))] && !self.is_reserved(member, name)
        })?;
        let reserved = self.members.entry(member.clone()).or_default();
        reserved.clients.insert(Arc::clone(&next));
        Some(next)
    }

    /// Of the allowed clients with a request for `member`, the one that has waited longest for a slot.
    fn next(&self, member: &NodeId, is_allowed: impl Fn(&str) -> bool) -> Option<Arc<str>> {
        let turns = self.clients.iter().filter_map(|(name, client)| {
            let (since, id) = client.oldest_for(member)?;
            is_allowed(name).then_some(((since.max(client.served), id), name))
        });
        turns.min().map(|(_, name)| Arc::clone(name))
    }

    fn is_reserved(&self, member: &NodeId, client: &str) -> bool {
        let reserved = self.members.get(member);
        reserved.is_some_and(|it| it.clients.contains(client))
    }

    fn has_several(&self, client: &str) -> bool {
        let client = self.clients.get(client);
        client.is_some_and(|it| it.requests.len() > 1)
    }

    /// Whether `member` may get another reservation for a client that has several requests, or for one that has not.
    fn has_room(&self, member: &NodeId, has_several: bool) -> bool {
        let Some(Reserved { clients, .. }) = self.members.get(member) else {
            return true;
        };
        let alike = clients.iter();
        let alike = alike.filter(|client| self.has_several(client) == has_several);
        // A client may have sent more requests since it got its reservation.
        alike.count() < RESERVATIONS && clients.len() < 2 * RESERVATIONS
    }
}

impl<G> Client<G> {
    fn oldest_for(&self, member: &NodeId) -> Option<Place> {
        let mut requests = self.requests.iter();
        let (place, _) = requests.find(|(_, request)| request.waits_for(member))?;
        Some(*place)
    }
}

impl<G> Request<G> {
    fn waits_for(&self, member: &NodeId) -> bool {
        self.grant.is_none() && self.members.contains(member)
    }

    /// A request that has taken a slot gets no second one before it has left the queue.
    pub(super) fn take_grant(&mut self) -> Option<(NodeId, G)> {
        if self.grant.is_some() {
            self.members.clear();
        }
        self.grant.take()
    }

    pub(super) fn poll_news(&mut self, context: &Context<'_>) -> Poll<()> {
        if self.grant.is_some() || take(&mut self.is_refused) {
            return Poll::Ready(());
        }
        self.waker = Some(context.waker().clone());
        Poll::Pending
    }

    pub(super) fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}
