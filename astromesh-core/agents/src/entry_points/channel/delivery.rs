//! Runs a message after it was acknowledged, and sends the answer to the callback of its channel.

use crate::Agents;
use crate::channels::OpenChannel;
use crate::channels::message::{Message, run_headers};
use crate::channels::message_order::Ticket;
use crate::run::LocalClient;
use crate::run::error::RunError;
use crate::run::outcome::RunOutcome;
use crate::run::reader::RunReader;
use astromesh_core::api::{ChannelAnswer, RunRequest};
use astromesh_core::http::Body;
use astromesh_core::http::response::{Response, unavailable};
use astromesh_core::{clock, json_tree, random};
use astromesh_mesh::Phase;
use futures_util::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::http::request::Parts;
use hyper::{Request, StatusCode};
use serde_json::Value;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

/// The `Retry-After` if too many answers are on their way to callbacks.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// How long a message waits for earlier ones of its conversation: the default timeout of a run.
pub(super) const ORDER_WAIT: Duration = Duration::from_secs(120);

/// How long the next message waits for the delivery of an answer, so that these keep their order.
const DELIVERY_WAIT: Duration = Duration::from_secs(2);

impl Agents {
    /// Puts a message behind the earlier ones of its session. `None` if it runs at once.
    fn enqueue(&self, channel: &OpenChannel, session: Option<&str>) -> Option<Ticket> {
        // A waiting message holds a delivery, and new messages are rejected if none is free.
        if self.channels.is_busy() {
            return None;
        }
        let ticket = self.channels.order.enqueue(&channel.name, session?);
        // In this order, a stop either is seen here or finds the message in its queue.
        if self.context.lifecycle.phase() != Phase::Running {
            return None;
        }
        ticket
    }

    /// Reserves the delivery of an answer to a callback, which may last as long as the result.
    pub(super) fn reserve_delivery(&self) -> Result<OwnedSemaphorePermit, Response> {
        let is_running = self.context.lifecycle.phase() == Phase::Running;
        let reserved = Arc::clone(&self.channels.permits).try_acquire_owned();
        reserved.ok().filter(|_| is_running).ok_or_else(|| {
            self.rejections.counters.count("callbacks");
            let detail =
                "too many answers are on their way to callbacks; send the message again later";
            unavailable(detail, RETRY_AFTER)
        })
    }

    /// Adds a message to the spool, runs the agent in the background, and sends its answer to the callback of the channel. Commit the
    /// spool before the message is acknowledged.
    pub(super) fn run_later(
        self: &Arc<Self>,
        channel: &Arc<OpenChannel>,
        head: Parts,
        run: RunRequest,
        id: String,
        reply_to: Option<Value>,
        reserved: OwnedSemaphorePermit,
    ) {
        let message = Arc::new(Message {
            channel: channel.name.to_string(),
            agent: channel.settings.agent.to_string(),
            id,
            reply_to,
            run_id: random::uuid().to_string(),
            headers: run_headers(&head.headers),
            accepted_at: clock::unix_time().as_secs(),
            data: channel.data_ids(&run),
            last_tombstone: self.context.deletions.read().last_number(),
            run,
        });
        self.channels.spool.add(&message);
        let ticket = self.enqueue(channel, message.run.session_id.as_deref());
        let (agents, channel) = (Arc::clone(self), Arc::clone(channel));
        tokio::spawn(async move {
            if let Some(ticket) = &ticket {
                ticket.wait(ORDER_WAIT).await;
            }
            let mut request = channel.request(head, &message.run);
            // No other node knows of the message, so a run on this node need not wait for copies of its log at each tool call.
            request.extensions_mut().insert(LocalClient);
            let outcome = agents.run_spooled(&channel, &message, false, request).await;
            agents
                .send_answer(&channel, &message, outcome, ticket)
                .await;
            drop(reserved);
        });
    }

    /// Runs the agent for a message of the spool, unless that was deleted.
    pub(super) async fn run_spooled(
        self: &Arc<Self>,
        channel: &OpenChannel,
        message: &Message,
        may_have_begun: bool,
        request: Request<Body>,
    ) -> RunOutcome {
        if !self.channels.spool.contains(message) {
            let detail = "the message was deleted while it waited";
            let error = RunError::new(StatusCode::GONE, detail).acted_if(may_have_begun);
            return failure(message, error.into_response()).await;
        }
        let (agent, id) = (&channel.settings.agent, &message.run_id);
        match self
            .begin_or_resume(agent, id, may_have_begun, request)
            .await
        {
            Ok((reader, response)) => {
                let limit = self.context.settings.limits.node_idle_timeout;
                reader.read(with_idle_timeout(response, limit)).await
            }
            Err(response) => failure(message, response).await,
        }
    }

    /// Sends the outcome of a message to the callback, and removes the message from the spool.
    pub(super) async fn send_answer(
        &self,
        channel: &OpenChannel,
        message: &Message,
        outcome: RunOutcome,
        ticket: Option<Ticket>,
    ) {
        let body = json_tree::parse_lossy(&outcome.body)
            .unwrap_or_else(|_| Value::from(String::from_utf8_lossy(&outcome.body)));
        let answer = ChannelAnswer {
            channel: message.channel.clone(),
            message_id: message.id.clone(),
            reply_to: message.reply_to.clone(),
            status: outcome.status.as_u16(),
            body,
        };
        let sent = match &channel.callback {
            Some(callback) => deliver(callback.send(&answer), ticket).await,
            None => {
                drop(ticket);
                Ok(())
            }
        };
        let (name, id) = (&channel.name, &message.id);
        if let Err(reason) = &sent {
            log::warn!("channel {name}: the answer to {id} is lost: {reason}");
        }
        self.context.outcomes.count(match sent {
            Ok(()) => "callback_delivered",
            Err(_) => "callback_failed",
        });
        let lacks_answer = !outcome.status.is_success() || sent.is_err();
        if lacks_answer && !outcome.forbids_retry() {
            self.channels.forget(name, id);
        }
        self.channels.spool.remove(message);
        self.channels.spool.commit().await;
    }
}

/// The outcome of a message for which this node has an error instead of a run.
pub(super) async fn failure(message: &Message, error: Response) -> RunOutcome {
    RunReader::new(&message.agent, false).read(error).await
}

/// Waits for a delivery. A callback that is down does not hold up the next message.
async fn deliver<T>(delivery: impl Future<Output = T>, ticket: Option<Ticket>) -> T {
    let mut delivery = pin!(delivery);
    if let Ok(result) = timeout(DELIVERY_WAIT, &mut delivery).await {
        return result;
    }
    drop(ticket);
    delivery.await
}

/// Breaks off a response that is silent for too long. No client is there to give up, and the run
/// would keep its delivery reserved for good.
fn with_idle_timeout(response: Response, limit: Duration) -> Response {
    let (head, body) = response.into_parts();
    let frames = stream::unfold(body, move |mut body| async move {
        let frame = match timeout(limit, body.frame()).await {
            Ok(frame) => frame?,
            Err(_) => Err(format!("it was silent for {limit:?} (limits.node_idle_timeout)").into()),
        };
        Some((frame, body))
    });
    Response::from_parts(head, Body::new(StreamBody::new(frames)))
}
