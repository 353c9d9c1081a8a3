//! The messages of one conversation run one after the other, so that a correction does not overtake its question, and their answers
//! keep that order.

use crate::channels::message::Message;
use crate::queues::{Queues, Ticket};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// How long the next message waits for a run: the default timeout of a run.
pub(crate) const MAX_RUN_TIME: Duration = Duration::from_secs(120);

/// The most bytes of the messages that wait without a reserved delivery.
const MAX_WAITING_BYTES: usize = 64 * 1_024 * 1_024;

/// The queues of the conversations that have a message in progress.
#[derive(Debug)]
pub(crate) struct MessageOrder {
    runs: Arc<Queues<Conversation>>,
    answers: Arc<Queues<Conversation>>,
    waiting_bytes: Arc<Semaphore>,
}

/// A session of a channel.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Conversation {
    channel: String,
    session: String,
}

/// The position of a message or an answer in its conversation.
pub(crate) type Position = Ticket<Conversation>;

impl Default for MessageOrder {
    fn default() -> Self {
        Self {
            runs: Arc::default(),
            answers: Arc::default(),
            waiting_bytes: Arc::new(Semaphore::new(MAX_WAITING_BYTES)),
        }
    }
}

impl MessageOrder {
    /// Puts a message behind the others of its conversation. `None` if it has no session.
    pub(crate) fn enqueue_run(&self, message: &Message) -> Option<Position> {
        Some(self.runs.enqueue(Conversation::of(message)?))
    }

    /// The same for its answer.
    pub(crate) fn enqueue_answer(&self, message: &Message) -> Option<Position> {
        Some(self.answers.enqueue(Conversation::of(message)?))
    }

    /// Reserves the room for a message while it waits for earlier ones. `None` if there is none.
    pub(crate) fn reserve_room(&self, message: &Message) -> Option<OwnedSemaphorePermit> {
        let (room, bytes) = (Arc::clone(&self.waiting_bytes), message.bytes());
        room.try_acquire_many_owned(bytes.try_into().ok()?).ok()
    }

    /// Ends the wait of the messages of this channel.
    pub(crate) fn release_runs(&self, channel: &str) {
        self.runs
            .release(|conversation| conversation.channel == channel);
    }
}

impl Conversation {
    fn of(message: &Message) -> Option<Self> {
        Some(Self {
            channel: message.channel.clone(),
            session: message.run.session_id.clone()?,
        })
    }
}

/// Awaits the `run` of the message at this `position`, and gives that up if it takes too long.
pub(crate) async fn run_at<T>(position: &mut Option<Position>, run: impl Future<Output = T>) -> T {
    let mut run = pin!(run);
    if let Ok(outcome) = timeout(MAX_RUN_TIME, &mut run).await {
        return outcome;
    }
    *position = None;
    run.await
}
