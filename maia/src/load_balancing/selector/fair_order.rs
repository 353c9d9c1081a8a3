//! Fair queueing: the next slot goes to the client whose requests have run for the shortest time while others waited. So a client with a
//! single question does not wait for all requests of another one, and nobody has to know how long a request takes.

use crate::values::time::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How many clients are remembered while they have no requests.
const MAX_IDLE: usize = 256;

/// The requests of all clients.
#[derive(Debug, Default)]
pub(super) struct FairOrder {
    clients: BTreeMap<Arc<str>, Share>,
    now: Instant,
    last_id: u64,
    queued: usize,
    running: usize,
}

/// A place in the queue of a client. The oldest comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket {
    /// When the request began to wait, in microseconds. At its gateway, that may have been before the start of this clock.
    since: i128,
    id: u64,
}

/// The requests of one client.
#[derive(Debug, Default)]
struct Share {
    /// How long its requests have run while others waited, added up.
    used: Duration,
    running: u32,
    queue: BTreeSet<Ticket>,
}

impl Share {
    fn is_idle(&self) -> bool {
        self.running == 0 && self.queue.is_empty()
    }
}

impl FairOrder {
    pub(super) fn queued(&self) -> usize {
        self.queued
    }

    pub(super) fn running(&self) -> usize {
        self.running
    }

    /// Counts the time until now. Call this before a request is queued, and before each change while requests are queued. While nobody
    /// else waits, a client uses what is free.
    pub(super) fn advance(&mut self, now: Instant) {
        let passed = now.since(self.now);
        self.now = now;
        let shares = self.clients.values_mut();
        for share in shares.filter(|share| share.queue.len() < self.queued) {
            share.used += passed * share.running;
        }
    }

    /// A request begins that need not wait.
    pub(super) fn begin(&mut self, client: &Arc<str>) {
        self.share(client).running += 1;
        self.running += 1;
    }

    /// Queues a request that has waited for the time `age` elsewhere.
    pub(super) fn enqueue(&mut self, client: &Arc<str>, age: Duration) -> Ticket {
        self.last_id += 1;
        let ticket = Ticket {
            since: self.now.since_start().as_micros() as i128 - age.as_micros() as i128,
            id: self.last_id,
        };
        self.share(client).queue.insert(ticket);
        self.queued += 1;
        ticket
    }

    /// The share of a client that sends a request now.
    fn share(&mut self, client: &Arc<str>) -> &mut Share {
        let mut least = Duration::ZERO;
        if self.clients.get(client).is_none_or(Share::is_idle) {
            if self.queued + self.running == 0 || self.clients.len() > MAX_IDLE {
                self.clients.retain(|_, share| !share.is_idle());
            }
            let busy = self.clients.values().filter(|share| !share.is_idle());
            // Nobody saves time for later.
            least = busy.map(|share| share.used).min().unwrap_or_default();
        }
        let share = self.clients.entry(Arc::clone(client)).or_default();
        share.used = share.used.max(least);
        share
    }

    /// The request whose turn it is.
    pub(super) fn first(&self) -> Option<Ticket> {
        let shares = self.clients.values();
        let turns = shares.filter_map(|share| Some((share.used, *share.queue.first()?)));
        turns.min().map(|(_, ticket)| ticket)
    }

    /// Takes the next request that `fits` out of the queue. It runs from now on.
    pub(super) fn begin_next(&mut self, fits: impl Fn(&Ticket) -> bool) -> Option<Ticket> {
        let waiting = self.clients.values_mut().filter_map(|share| {
            let ticket = share.queue.iter().copied().find(&fits)?;
            Some((share, ticket))
        });
        let (next, ticket) = waiting.min_by_key(|(share, ticket)| (share.used, *ticket))?;
        next.queue.remove(&ticket);
        next.running += 1;
        self.queued -= 1;
        self.running += 1;
        Some(ticket)
    }

    /// Removes the last request of the client that has queued the most.
    pub(super) fn reject_one(&mut self) -> Option<Ticket> {
        let shares = self.clients.values_mut();
        let longest =
            shares.max_by_key(|share| (share.queue.len(), share.queue.last().copied()))?;
        let ticket = longest.queue.pop_last()?;
        self.queued -= 1;
        Some(ticket)
    }

    /// Nobody waits for a queued request any more.
    pub(super) fn withdraw(&mut self, client: &str, ticket: Ticket) {
        let share = self.clients.get_mut(client);
        if share.is_some_and(|share| share.queue.remove(&ticket)) {
            self.queued -= 1;
        }
    }

    /// A running request has ended.
    pub(super) fn end(&mut self, client: &str) {
        if let Some(share) = self.clients.get_mut(client) {
            share.running -= 1;
            self.running -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_without_requests_do_not_fill_the_memory() {
        let mut order = FairOrder::default();
        order.begin(&"busy".into());
        for number in 0..10_000_u32 {
            let client = number.to_string().into();
            let ticket = order.enqueue(&client, Duration::ZERO);
            assert_eq!(order.begin_next(|_| true), Some(ticket));
            order.end(&client);
        }
        assert!(order.clients.len() <= MAX_IDLE + 2);
        assert_eq!(order.running(), 1);
    }
}
