//! Answers the messages that an earlier process has acknowledged.
//!
//! Nothing says how far their runs have come, so each is treated like a background run whose node is gone: it is resumed or repeated if
//! that is safe, and otherwise the callback gets an error.

use crate::Agents;
use crate::channels::message::Message;
use crate::channels::{LeftMessage, OpenChannel};
use crate::entry_points::channel::delivery::{ORDER_WAIT, failure};
use crate::run::error::RunError;
use crate::run::outcome::RunOutcome;
use astromesh_core::clock;
use hyper::{Method, Request, StatusCode};
use maia::store::blocking;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// An older message is not run. By then the logs of runs have expired, and a tool may have forgotten its idempotency key.
const MAX_AGE: Duration = Duration::from_secs(3_600);

/// How long a message waits for a node that can run its agent. The other nodes and the model servers may be starting too.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// How often it looks for one, and how often the spool tries a disk again that has failed.
const INTERVAL: Duration = Duration::from_secs(1);

impl Agents {
    /// Answers the messages of earlier processes, and keeps the files of the spool up to date. Runs until it is dropped.
    pub async fn keep_messages(self: Arc<Self>) {
        let spool = &self.channels.spool;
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
                tokio::spawn(Arc::clone(&self).answer_left_message(message));
            }
            spool.catch_up().await;
            self.context.node.ticker.tick(INTERVAL).await;
        }
    }

    async fn answer_left_message(self: Arc<Self>, left: LeftMessage) {
        let LeftMessage {
            entry,
            channel,
            ticket,
        } = left;
        let _reserved = Arc::clone(&self.channels.permits).acquire_owned().await;
        if let Some(ticket) = &ticket {
            ticket.wait(ORDER_WAIT).await;
        }
        let message = &entry.message;
        let age = clock::unix_time().saturating_sub(Duration::from_secs(message.accepted_at));
        // If a second process has died during the run, the message may be the reason.
        let may_run =
            !entry.is_resumed && age < MAX_AGE && message.agent == channel.settings.agent.as_str();
        let outcome = match may_run {
            true => self.resume_message(&channel, message).await,
            false => Some(unknown_outcome(message).await),
        };
        if let Some(outcome) = outcome {
            self.send_answer(&channel, message, outcome, ticket).await;
        }
    }

    /// `None` if this node stops before the run can begin. The message is then left to the next process.
    async fn resume_message(
        self: &Arc<Self>,
        channel: &OpenChannel,
        message: &Message,
    ) -> Option<RunOutcome> {
        let (spool, deadline) = (&self.channels.spool, Instant::now() + START_TIMEOUT);
        while Instant::now() < deadline {
            if self.context.lifecycle.is_stopping() {
                return None;
            }
            // Nothing says whether an unknown agent may be run twice.
            if self.is_known(&channel.settings.agent) || !spool.contains(message) {
                spool.set_resumed(message, true);
                spool.commit().await;
                let (mut head, ()) = Request::new(()).into_parts();
                (head.method, head.headers) = (Method::POST, message.header_map());
                let request = channel.request(head, &message.run);
                let outcome = self.run_spooled(channel, message, true, request).await;
                if outcome.status != StatusCode::SERVICE_UNAVAILABLE || outcome.forbids_retry() {
                    return Some(outcome);
                }
                // Nothing has run.
                spool.set_resumed(message, false);
                spool.commit().await;
            }
            sleep(INTERVAL).await;
        }
        Some(unknown_outcome(message).await)
    }
}

async fn unknown_outcome(message: &Message) -> RunOutcome {
    let detail = "the node that accepted the message has stopped, and could not run it again, so its outcome is unknown";
    let error = RunError::bad_gateway(detail).acted_if(true);
    failure(message, error.into_response()).await
}
