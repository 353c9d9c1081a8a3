//! Runs the messages of one conversation one after the other, so that a correction does not overtake
//! its question. The order is given up before a message would be lost or wait without end.

use maia::Label;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How many messages of one conversation wait. Each holds a delivery that others may need.
const MAX_WAITING: usize = 8;

/// The queues of the conversations that have a message in progress.
#[derive(Debug, Default)]
pub(crate) struct MessageOrder {
    queues: Mutex<HashMap<ConversationKey, watch::Sender<BTreeSet<u64>>>>,
    next_number: AtomicU64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ConversationKey {
    channel: Label,
    session: String,
}

/// The position of a message in its conversation. Later messages wait until it is dropped.
#[derive(Debug)]
pub(crate) struct Ticket {
    order: Arc<MessageOrder>,
    conversation: ConversationKey,
    number: u64,
    queue: watch::Receiver<BTreeSet<u64>>,
}

impl MessageOrder {
    /// Adds a message to its conversation. `None` if too many wait already.
    pub(crate) fn enqueue(self: &Arc<Self>, channel: &Label, session: &str) -> Option<Ticket> {
        let conversation = ConversationKey {
            channel: channel.clone(),
            session: session.to_owned(),
        };
        let mut queues = self.queues.lock();
        let queue = queues.entry(conversation.clone()).or_default();
        if queue.borrow().len() > MAX_WAITING {
            return None;
        }
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        queue.send_if_modified(|numbers| numbers.insert(number));
        Some(Ticket {
            order: Arc::clone(self),
            conversation,
            number,
            queue: queue.subscribe(),
        })
    }

    /// Ends the wait of all messages.
    pub(crate) fn release_all(&self) {
        self.queues.lock().clear();
    }
}

impl Ticket {
    /// Waits until the earlier messages have ended, but at most for `limit`.
    pub(crate) async fn wait(&self, limit: Duration) {
        let mut queue = self.queue.clone();
        let is_first = queue.wait_for(|numbers| numbers.first() == Some(&self.number));
        drop(timeout(limit, is_first).await);
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut queues = self.order.queues.lock();
        let Some(queue) = queues.get(&self.conversation) else {
            return;
        };
        queue.send_if_modified(|numbers| numbers.remove(&self.number));
        if queue.borrow().is_empty() {
            queues.remove(&self.conversation);
        }
    }
}
