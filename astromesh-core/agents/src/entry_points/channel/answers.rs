//! Sends the answer to a message until the callback of its channel accepts it. The spool keeps it meanwhile.

use crate::Agents;
use crate::channels::OpenChannel;
use crate::channels::callback::{Failure, NotDelivered};
use crate::channels::message::Message;
use crate::channels::message_order::Position;
use crate::channels::spool::Answer;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// How long after the arrival of a message the node tries to deliver its answer.
const KEPT_FOR: Duration = Duration::from_secs(24 * 60 * 60);

/// An answer that is delivered sooner needs no file.
const STORE_AFTER: Duration = Duration::from_millis(100);

/// How long the delivery of an answer stays reserved, so that a stop waits for it.
const RESERVED_FOR: Duration = Duration::from_secs(16);

const FIRST_PAUSE: Duration = Duration::from_secs(1);

/// The longest pause while the callback is down. After other failures the pauses keep doubling: it may have passed the answer on.
const MAX_PAUSE_WHILE_DOWN: Duration = Duration::from_secs(16);

/// How long a failing answer holds up later ones. The callback may fail only on this answer.
const ORDER_WAIT: Duration = Duration::from_secs(60);

/// The same after a 502, which more often means that the callback is down.
const BAD_GATEWAY_ORDER_WAIT: Duration = Duration::from_secs(600);

/// How a delivery has ended.
enum End {
    Delivered,
    Lost(String),
    /// The next process goes on with it.
    Stopped,
}

/// An answer on its way to a callback.
pub(super) struct Delivery {
    pub(super) channel: Arc<OpenChannel>,
    pub(super) message: Arc<Message>,
    pub(super) answer: Answer,
    pub(super) position: Option<Position>,
    pub(super) is_success: bool,
    /// Whether the run has failed, and a repetition may do harm.
    pub(super) forbids_retry: bool,
}

impl Agents {
    /// Sends an answer, and then removes its message from the spool.
    pub(super) async fn send_answer(
        &self,
        mut delivery: Delivery,
        mut reserved: Option<OwnedSemaphorePermit>,
    ) {
        let (channel, spool) = (Arc::clone(&delivery.channel), &self.channels.spool);
        let (message, answer) = (Arc::clone(&delivery.message), delivery.answer.clone());
        let (name, id) = (&channel.name, &message.id);
        let rejected = Notify::new();
        let keep = async {
            sleep(STORE_AFTER).await;
            spool.set_answer(&message, &answer);
            spool.commit().await;
            drop(timeout(RESERVED_FOR, rejected.notified()).await);
            self.context.outcomes.count("callback_delayed");
            reserved = None;
            pending().await
        };
        let end = tokio::select! {
            biased;
            end = self.deliver(&mut delivery, &rejected) => end,
            end = keep => end,
        };
        match &end {
            End::Stopped => return,
            End::Delivered => self.context.outcomes.count("callback_delivered"),
            End::Lost(reason) => {
                log::warn!("channel {name}: the answer to {id} is lost: {reason}");
                self.context.outcomes.count("callback_failed");
            }
        }
        spool.remove(&message);
        let lacks_answer = !delivery.is_success || !matches!(end, End::Delivered);
        if lacks_answer && !delivery.forbids_retry {
            self.channels.forget(name, id);
        }
        drop(delivery);
        spool.commit().await;
    }

    /// Notifies `rejected` if the callback does not take this answer.
    async fn deliver(&self, delivery: &mut Delivery, rejected: &Notify) -> End {
        let (message, spool) = (Arc::clone(&delivery.message), &self.channels.spool);
        // The answer to a message that was deleted during its wait or its run is not kept.
        let is_kept = spool.contains(&message);
        let time_left = KEPT_FOR.saturating_sub(message.age()) * u32::from(is_kept);
        let (began, mut pause) = (Instant::now(), FIRST_PAUSE);
        let last_attempt = began + time_left.max(RESERVED_FOR);
        if let Some(position) = &delivery.position {
            position.wait().await;
        }
        let (mut next_attempt, mut last_failure) = (Instant::now(), None);
        loop {
            if is_kept && !spool.contains(&message) {
                return End::Lost(
                    "it was deleted, or later answers have needed its room".to_owned(),
                );
            }
            if began.elapsed() > RESERVED_FOR && self.context.lifecycle.is_stopping() {
                return End::Stopped;
            }
            // A reload may have corrected the address.
            let present = self.channels.get(&delivery.channel.name);
            if let Some(channel) =
                present.filter(|it| it.callback.is_some() && !Arc::ptr_eq(it, &delivery.channel))
            {
                (delivery.channel, next_attempt) = (channel, Instant::now());
            }
            if Instant::now() < next_attempt {
                sleep_until(next_attempt.min(Instant::now() + MAX_PAUSE_WHILE_DOWN)).await;
                continue;
            }
            let Some(callback) = &delivery.channel.callback else {
                return End::Lost("the channel no longer has a callback".to_owned());
            };
            let Err(NotDelivered { reason, failure }) = callback.send(delivery.answer.json()).await
            else {
                return End::Delivered;
            };
            if Instant::now() >= last_attempt {
                return End::Lost(reason);
            }
            let earlier_failure = last_failure.replace(Instant::now());
            if earlier_failure.is_none() {
                let (name, id) = (&message.channel, &message.id);
                log::warn!("channel {name}: the answer to {id} waits for the callback: {reason}");
            }
            let takes_others =
                earlier_failure.is_some_and(|time| callback.has_accepted_since(time));
            let order_wait = match failure {
                Failure::Down => KEPT_FOR,
                // A callback that expects an answer can fail on the error of a run.
                _ if takes_others || !delivery.is_success => Duration::ZERO,
                Failure::BadGateway => BAD_GATEWAY_ORDER_WAIT,
                Failure::Unclear => ORDER_WAIT,
                Failure::Rejected => Duration::ZERO,
            };
            if began.elapsed() >= order_wait {
                delivery.position = None;
            }
            match failure {
                Failure::Down => pause = pause.min(MAX_PAUSE_WHILE_DOWN),
                Failure::BadGateway if !takes_others => pause = pause.min(MAX_PAUSE_WHILE_DOWN),
                Failure::Rejected => rejected.notify_one(),
                Failure::BadGateway | Failure::Unclear => {}
            }
            next_attempt = last_attempt.min(Instant::now() + pause);
            pause = KEPT_FOR.min(2 * pause);
        }
    }
}
