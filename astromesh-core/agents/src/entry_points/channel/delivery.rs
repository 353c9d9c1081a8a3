//! Runs a message after it was acknowledged.

use crate::Agents;
use crate::channels::OpenChannel;
use crate::channels::message::{Message, run_headers, run_of_service};
use crate::channels::message_order::{MAX_RUN_TIME, Position, run_at};
use crate::channels::spool::Answer;
use crate::entry_points::channel::answers::Delivery;
use crate::routing::WaitsAtWorker;
use crate::run::LocalClient;
use crate::run::error::{ErrorCode, RunError};
use crate::run::outcome::RunOutcome;
use crate::run::reader::RunReader;
use astromesh_core::api::RunRequest;
use astromesh_core::http::Body;
use astromesh_core::http::response::{Response, unavailable};
use astromesh_core::{clock, random};
use astromesh_mesh::Phase;
use futures_util::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::http::request::Parts;
use hyper::{Request, StatusCode};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

/// The `Retry-After` if too many answers are on their way to callbacks.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// An older message is not run. By then the logs of runs have expired, and a tool may have forgotten its idempotency key.
pub(super) const MAX_AGE: Duration = Duration::from_secs(3_600);

impl Agents {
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
        let run_id = match channel.settings.service {
            Some(_) => run_of_service(&channel.name, &channel.settings.secret, &id),
            None => random::uuid().to_string(),
        };
        let message = Arc::new(Message {
            channel: channel.name.to_string(),
            agent: channel.settings.agent.to_string(),
            id,
            reply_to,
            run_id,
            headers: run_headers(&head.headers),
            accepted_at: clock::unix_time().as_secs(),
            data: channel.data_ids(&run),
            last_tombstone: self.context.deletions.read().last_number(),
            run,
        });
        if !self.channels.spool.add(&message) {
            return;
        }
        let mut position = self.channels.order.enqueue_run(&message);
        let (agents, channel) = (Arc::clone(self), Arc::clone(channel));
        tokio::spawn(async move {
            let reserved = agents
                .wait_for_turn(&channel, &message, position.as_ref(), Some(reserved))
                .await;
            let spool = &agents.channels.spool;
            if !spool.begin(&message).await {
                return;
            }
            let outcome = run_at(&mut position, agents.run_new(&channel, &message, head)).await;
            // The worker may stop together with this node.
            if has_run_nothing(&outcome) && spool.postpone(&message).await {
                return;
            }
            agents
                .send_outcome(channel, message, outcome, position, reserved)
                .await;
        });
    }

    /// Waits for the earlier messages of a conversation, and returns a reserved delivery. If there is room, the message leaves the one
    /// that it has `reserved` to other conversations meanwhile.
    pub(super) async fn wait_for_turn(
        &self,
        channel: &OpenChannel,
        message: &Message,
        position: Option<&Position>,
        mut reserved: Option<OwnedSemaphorePermit>,
    ) -> Option<OwnedSemaphorePermit> {
        let mut room = None;
        if let Some(position) = position.filter(|it| it.must_wait()) {
            room = self.channels.order.reserve_room(message);
            reserved.take_if(|_| room.is_some());
            // An agent's own server takes several messages at once, so a busy conversation need not fall ever further behind.
            let is_late = timeout(MAX_RUN_TIME, position.wait()).await.is_err();
            if is_late && self.session_wait(&channel.settings.agent).is_some() {
                position.wait().await;
            }
        }
        if reserved.is_none() {
            reserved = Arc::clone(&self.channels.permits)
                .acquire_owned()
                .await
                .ok();
        }
        drop(room);
        reserved
    }

    /// Runs the agent for a message that this process has accepted. Its sender does not send it again, so it outwaits a busy session.
    async fn run_new(
        self: &Arc<Self>,
        channel: &OpenChannel,
        message: &Message,
        head: Parts,
    ) -> RunOutcome {
        loop {
            let mut request = channel.request(head.clone(), &message.run);
            // No other node knows of the message, so a run on this node need not wait for copies of its log at each tool call.
            request.extensions_mut().insert(LocalClient);
            if self.is_leaving() {
                request.extensions_mut().insert(WaitsAtWorker);
            }
            let outcome = self.run_spooled(channel, message, false, request).await;
            let is_busy = outcome.is_refused(ErrorCode::SessionBusy) && !outcome.forbids_retry();
            if !is_busy || message.age() > MAX_AGE {
                return outcome;
            }
        }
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

    /// Lets the next message of the conversation run, and sends the outcome of this one to the callback.
    pub(super) async fn send_outcome(
        &self,
        channel: Arc<OpenChannel>,
        message: Arc<Message>,
        outcome: RunOutcome,
        position: Option<Position>,
        reserved: Option<OwnedSemaphorePermit>,
    ) {
        // The gateway that got the message first sends its answer.
        if outcome.is_refused(ErrorCode::RepeatedMessage) {
            self.channels.spool.remove(&message);
            return self.channels.spool.commit().await;
        }
        let delivery = Delivery {
            answer: Answer::new(&message, &outcome),
            position: self.channels.order.enqueue_answer(&message),
            is_success: outcome.status.is_success(),
            forbids_retry: outcome.forbids_retry(),
            channel,
            message,
        };
        drop((outcome, position));
        self.send_answer(delivery, reserved).await;
    }
}

/// Whether no node could run a message, so that it may be sent again.
pub(super) fn has_run_nothing(outcome: &RunOutcome) -> bool {
    outcome.status == StatusCode::SERVICE_UNAVAILABLE && !outcome.forbids_retry()
}

/// The outcome of a message for which this node has an error instead of a run.
pub(super) async fn failure(message: &Message, error: Response) -> RunOutcome {
    RunReader::new(&message.agent, false).read(error).await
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
