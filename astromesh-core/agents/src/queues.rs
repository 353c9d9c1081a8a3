//! [`Queues`]: work with the same key takes turns, in the order of its arrival.

use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;

/// One queue for each key that has a ticket.
#[derive(Debug)]
pub(crate) struct Queues<K> {
    queues: Mutex<HashMap<K, watch::Sender<BTreeSet<u64>>>>,
    next_number: AtomicU64,
}

/// A position in a queue. Later tickets wait until it is dropped.
#[derive(Debug)]
pub(crate) struct Ticket<K: Eq + Hash> {
    queues: Arc<Queues<K>>,
    key: K,
    number: u64,
    queue: watch::Receiver<BTreeSet<u64>>,
}

impl<K> Default for Queues<K> {
    fn default() -> Self {
        Self {
            queues: Mutex::default(),
            next_number: AtomicU64::new(0),
        }
    }
}

impl<K: Clone + Eq + Hash> Queues<K> {
    /// Returns the position after all others with this key.
    pub(crate) fn enqueue(self: &Arc<Self>, key: K) -> Ticket<K> {
        let mut queues = self.queues.lock();
        let queue = queues.entry(key.clone()).or_default();
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        queue.send_if_modified(|numbers| numbers.insert(number));
        Ticket {
            queues: Arc::clone(self),
            key,
            number,
            queue: queue.subscribe(),
        }
    }

    /// Ends the wait of all tickets with such a key.
    pub(crate) fn release(&self, is_released: impl Fn(&K) -> bool) {
        self.queues.lock().retain(|key, _| !is_released(key));
    }
}

impl<K: Eq + Hash> Ticket<K> {
    /// Whether an earlier ticket is still there.
    pub(crate) fn must_wait(&self) -> bool {
        self.queue.borrow().first() != Some(&self.number)
    }

    /// Waits until the earlier tickets are dropped.
    pub(crate) async fn wait(&self) {
        let mut queue = self.queue.clone();
        let is_first = queue.wait_for(|numbers| numbers.first() == Some(&self.number));
        drop(is_first.await);
    }
}

impl<K: Eq + Hash> Drop for Ticket<K> {
    fn drop(&mut self) {
        let mut queues = self.queues.queues.lock();
        let Some(queue) = queues.get(&self.key) else {
            return;
        };
        queue.send_if_modified(|numbers| numbers.remove(&self.number));
        if queue.borrow().is_empty() {
            queues.remove(&self.key);
        }
    }
}
