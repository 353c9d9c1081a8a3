//! Answers the messages that an earlier process has acknowledged.
//!
//! An answer that has waited goes to the callback. A message that a stop has postponed runs as a new one. Nothing says how far the other
//! runs have come, so each is treated like a background run whose node is gone: it is resumed or repeated if
//! that is safe, and otherwise the callback gets an error.

use crate::Agents;
use crate::channels::message::Message;
use crate::channels::message_order::run_at;
use crate::channels::spool::Stage;
use crate::channels::{LeftMessage, OpenChannel};
use crate::entry_points::channel::answers::Delivery;
use crate::entry_points::channel::delivery::{MAX_AGE, failure, has_run_nothing};
use crate::run::error::RunError;
use crate::run::outcome::RunOutcome;
use astromesh_core::deletion::deletions::Deletions;
use astromesh_mesh::is_alive;
use hyper::{Method, Request};
use maia::store::blocking;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// How long a message waits for a node that can run its agent. The other nodes and the model servers may be starting too.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// How often it looks for one, and how often the spool tries a disk again that has failed.
const INTERVAL: Duration = Duration::from_secs(1);

/// How long a message waits for members after the start, and then for their deletions. They announce one up to a second after it.
const DELETIONS_TIMEOUT: Duration = Duration::from_secs(3);

impl Agents {
    /// Answers the messages of earlier processes, and keeps the files of the spool up to date. Runs until it is dropped.
    pub async fn keep_messages(self: Arc<Self>) {
        let (spool, start) = (&self.channels.spool, Instant::now());
        loop {
            // The process before this one has ended.
            if !spool.is_open() && self.session_file.is_open() {
                let agents = Arc::clone(&self);
                let opened = blocking(move || {
                    agents.open_spool();
                    Ok(())
                });
                drop(opened.await);
            }
            for message in self.channels.take_left_messages() {
                tokio::spawn(Arc::clone(&self).answer_left_message(message, start));
            }
            spool.catch_up().await;
            self.context.node.ticker.tick(INTERVAL).await;
        }
    }

    async fn answer_left_message(self: Arc<Self>, left: LeftMessage, start: Instant) {
        let LeftMessage {
            entry,
            channel,
            mut position,
        } = left;
        let message = entry.message;
        if let Some(answer) = entry.answer {
            self.wait_for_deletions(start).await;
            if self.channels.spool.contains(&message) {
                // Its run may have acted.
                let delivery = Delivery {
                    channel,
                    message,
                    answer,
                    position,
                    is_success: true,
                    forbids_retry: true,
                };
                self.send_answer(delivery, None).await;
            }
            return;
        }
        let reserved = self
            .wait_for_turn(&channel, &message, position.as_ref(), None)
            .await;
        // If a second process has died during the run, the message may be the reason.
        let may_run = entry.stage != Stage::Resumed
            && message.age() < MAX_AGE
            && message.agent == channel.settings.agent.as_str();
        let outcome = match may_run {
            true => {
                let run = self.resume_message(&channel, &message, entry.stage, start);
                run_at(&mut position, run).await
            }
            false => Some(not_resumed(&message, entry.stage).await),
        };
        if let Some(outcome) = outcome {
            self.send_outcome(channel, message, outcome, position, reserved)
                .await;
        }
    }

    /// Waits until no member announces deletions that this node lacks. The member with the agent may come long after the `start`.
    async fn wait_for_deletions(&self, start: Instant) {
        let Some(mesh) = &self.context.mesh else {
            return;
        };
        sleep_until(start + DELETIONS_TIMEOUT).await;
        let has_all = || {
            let (view, own) = (mesh.view(), self.context.deletions.hash());
            let members = view.members.iter().filter(|member| is_alive(member));
            let mut hashes = members.filter_map(|it| it.metadata().get(Deletions::METADATA_KEY));
            hashes.all(|hash| hash == own.current() || own.is_recent(hash))
        };
        let deadline = Instant::now() + DELETIONS_TIMEOUT;
        while !has_all() && Instant::now() < deadline {
            sleep(INTERVAL / 10).await;
        }
    }

    /// `None` if this node stops before the run can begin. The message is then left to the next process.
    async fn resume_message(
        self: &Arc<Self>,
        channel: &OpenChannel,
        message: &Message,
        stage: Stage,
        start: Instant,
    ) -> Option<RunOutcome> {
        let (may_have_begun, next_stage) = match stage {
            Stage::Waiting | Stage::Postponed => (false, Stage::Begun),
            Stage::Begun | Stage::Resumed => (true, Stage::Resumed),
        };
        let (spool, deadline) = (&self.channels.spool, Instant::now() + START_TIMEOUT);
        while Instant::now() < deadline {
            if self.context.lifecycle.is_stopping() {
                return None;
            }
            // Nothing says whether an unknown agent may be run twice.
            if self.is_known(&channel.settings.agent) || !spool.contains(message) {
                self.wait_for_deletions(start).await;
                spool.set_stage(message, next_stage);
                spool.commit().await;
                let (mut head, ()) = Request::new(()).into_parts();
                (head.method, head.headers) = (Method::POST, message.header_map());
                let request = channel.request(head, &message.run);
                let outcome = self
                    .run_spooled(channel, message, may_have_begun, request)
                    .await;
                if !has_run_nothing(&outcome) {
                    return Some(outcome);
                }
                spool.set_stage(message, stage);
                spool.commit().await;
            }
            sleep(INTERVAL).await;
        }
        Some(not_resumed(message, stage).await)
    }
}

/// The outcome of a message that this process does not run.
async fn not_resumed(message: &Message, stage: Stage) -> RunOutcome {
    let error = match stage {
        Stage::Waiting | Stage::Postponed => RunError::bad_gateway(
            "the node that accepted the message has stopped before its run, and could not run it in time: send it again",
        ),
        Stage::Begun | Stage::Resumed => RunError::bad_gateway(
            "the node that accepted the message has stopped, and could not run it again, so its outcome is unknown",
        )
        .acted_if(true),
    };
    failure(message, error.into_response()).await
}
