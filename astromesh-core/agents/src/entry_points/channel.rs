//! `POST /v1/channels/{name}`: a signed message from another program runs an agent. The answer is the response, or goes to the
//! channel's callback.

use crate::channels::message_order::Ticket;
use crate::channels::{OpenChannel, chat_services, signature};
use crate::{Agents, agent_name};
use astromesh_core::api::{Accepted, ChannelAnswer};
use astromesh_core::config::settings::{Channel, ChatService, Service};
use astromesh_core::http::body_limit::Longest;
use astromesh_core::http::response::{
    Response, error_response, json, not_found, unavailable, wrong_method,
};
use astromesh_core::http::{Body, full};
use astromesh_core::json_tree;
use astromesh_core::text::excerpt;
use astromesh_mesh::Phase;
use astromesh_server::ClientAddr;
use futures_util::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Request, StatusCode};
use secrecy::ExposeSecret;
use serde_json::Value;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use subtle::ConstantTimeEq;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use url::form_urlencoded;
use uuid::Uuid;

/// The `Retry-After` if too many answers are on their way to callbacks.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// How long a message waits for earlier ones of its conversation: the default timeout of a run.
const ORDER_WAIT: Duration = Duration::from_secs(120);

/// How long the next message waits for the delivery of an answer, so that these keep their order.
const DELIVERY_WAIT: Duration = Duration::from_secs(2);

impl Agents {
    /// Answers a message to the channel `name`.
    pub async fn answer_channel(
        self: &Arc<Self>,
        client: &ClientAddr,
        name: &str,
        request: Request<Body>,
    ) -> Response {
        let settings = &self.context.settings;
        let has = |service| settings.services.contains(&service);
        if !has(Service::Api) || !has(Service::Channels) {
            return not_found(request.uri().path());
        }
        let Some(channel) = agent_name(name).and_then(|name| self.channels.get(&name)) else {
            let detail = format!(
                "this node has no channel at {}",
                excerpt(request.uri().path())
            );
            return error_response(StatusCode::NOT_FOUND, detail);
        };
        if *request.method() == Method::GET {
            let query = request.uri().query().unwrap_or_default();
            return verify_address(&channel.settings, query);
        }
        let answered = match self.read_message(client, &channel, request).await {
            Ok((head, message)) => match channel.settings.service {
                Some(service) => self.accept_event(service, &channel, &head, &message),
                None => self.run_message(client, &channel, head, message).await,
            },
            Err(response) => Err(response),
        };
        answered.unwrap_or_else(|response| response)
    }

    /// Reads a message, and checks and removes its signature.
    async fn read_message(
        &self,
        client: &ClientAddr,
        channel: &OpenChannel,
        request: Request<Body>,
    ) -> Result<(Parts, Value), Response> {
        let (mut head, body) = request.into_parts();
        let longest = Longest {
            bytes: self.context.settings.limits.channel_body_bytes,
            limit: "channel_body_bytes",
        };
        let body = self.read(body, longest).await?;
        signature::verify(&channel.settings, &head.headers, &body).map_err(|reason| {
            let (rejections, name) = (&self.rejections, &channel.name);
            rejections.counters.count("signatures");
            let what = format!("sent a message with a wrong signature to the channel {name}");
            rejections.log(client.ip(), &what);
            error_response(StatusCode::UNAUTHORIZED, reason)
        })?;
        signature::remove(&mut head.headers);
        let message = json_tree::parse_lossy(&body)
            .map_err(|error| invalid(&format!("body: expected JSON: {error}")))?;
        Ok((head, message))
    }

    /// Runs the agent for a message.
    async fn run_message(
        self: &Arc<Self>,
        client: &ClientAddr,
        channel: &Arc<OpenChannel>,
        head: Parts,
        message: Value,
    ) -> Result<Response, Response> {
        let question = channel.question(&message);
        let (query, session) = question.map_err(|reason| invalid(&reason))?;
        let run = channel.request(head, &message, query, session.clone());
        // The tree takes many times the memory of its text, and the run may wait for long.
        drop(message);
        if channel.callback.is_none() {
            // It waits for no other message: it would be lost if its sender gave up meanwhile.
            let (client, agent) = (Some(&client.header_value), &channel.settings.agent);
            let (reader, response) = self.begin_run(client, agent, run).await;
            if is_text_or_file(&response) {
                return Ok(response);
            }
            return Ok(reader.read(response).await.into_response());
        }
        let message_id = Uuid::new_v4().to_string();
        let accepted = Accepted {
            message_id: message_id.clone(),
        };
        let reserved = self.reserve_delivery()?;
        let ticket = self.enqueue(channel, session.as_deref());
        self.run_later(channel, run, message_id, None, reserved, ticket);
        Ok(json(StatusCode::ACCEPTED, &accepted))
    }

    /// Runs the agent for each message of a chat service, after the response: services send an event again if that takes seconds.
    fn accept_event(
        self: &Arc<Self>,
        service: ChatService,
        channel: &Arc<OpenChannel>,
        head: &Parts,
        event: &Value,
    ) -> Result<Response, Response> {
        if let Some(challenge) = chat_services::challenge(event) {
            return Ok(text(challenge.to_owned()));
        }
        for message in chat_services::messages(service, &head.headers, event) {
            let reserved = self.reserve_delivery()?;
            if self.channels.is_new(&channel.name, &message.id) {
                let session = Some(message.session);
                let ticket = self.enqueue(channel, session.as_deref());
                let run = channel.request(head.clone(), event, message.text, session);
                self.run_later(
                    channel,
                    run,
                    message.id,
                    Some(message.reply_to),
                    reserved,
                    ticket,
                );
            }
        }
        Ok(text(String::new()))
    }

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
    fn reserve_delivery(&self) -> Result<OwnedSemaphorePermit, Response> {
        let is_running = self.context.lifecycle.phase() == Phase::Running;
        let reserved = Arc::clone(&self.channels.permits).try_acquire_owned();
        reserved.ok().filter(|_| is_running).ok_or_else(|| {
            self.rejections.counters.count("callbacks");
            let detail =
                "too many answers are on their way to callbacks; send the message again later";
            unavailable(detail, RETRY_AFTER)
        })
    }

    /// Runs the agent in the background, and sends its answer to the callback of the channel.
    fn run_later(
        self: &Arc<Self>,
        channel: &Arc<OpenChannel>,
        run: Request<Body>,
        message_id: String,
        reply_to: Option<Value>,
        reserved: OwnedSemaphorePermit,
        ticket: Option<Ticket>,
    ) {
        let (agents, channel) = (Arc::clone(self), Arc::clone(channel));
        tokio::spawn(async move {
            if let Some(ticket) = &ticket {
                ticket.wait(ORDER_WAIT).await;
            }
            let agent = &channel.settings.agent;
            let (reader, response) = agents.begin_run(None, agent, run).await;
            let limit = agents.context.settings.limits.node_idle_timeout;
            let outcome = reader.read(with_idle_timeout(response, limit)).await;
            let body = json_tree::parse_lossy(&outcome.body)
                .unwrap_or_else(|_| Value::from(String::from_utf8_lossy(&outcome.body)));
            let answer = ChannelAnswer {
                channel: channel.name.to_string(),
                message_id,
                reply_to,
                status: outcome.status.as_u16(),
                body,
            };
            let sent = match &channel.callback {
                Some(callback) => deliver(callback.send(&answer), ticket).await,
                None => Ok(()),
            };
            let (name, id) = (&channel.name, &answer.message_id);
            if let Err(reason) = &sent {
                log::warn!("channel {name}: the answer to {id} is lost: {reason}");
            }
            agents.context.outcomes.count(match sent {
                Ok(()) => "callback_delivered",
                Err(_) => "callback_failed",
            });
            let lacks_answer = !outcome.status.is_success() || sent.is_err();
            if lacks_answer && !outcome.forbids_retry() {
                agents.channels.forget(name, id);
            }
            drop(reserved);
        });
    }
}

/// Whether the whole body is the answer, so that it can be forwarded while it arrives.
fn is_text_or_file(response: &Response) -> bool {
    let Some(kind) = response.headers().get(CONTENT_TYPE) else {
        return false;
    };
    let kind = kind.to_str().unwrap_or_default().to_ascii_lowercase();
    response.status().is_success() && !kind.contains("json") && !kind.contains("event-stream")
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

fn invalid(reason: &str) -> Response {
    error_response(StatusCode::BAD_REQUEST, reason)
}

/// Answers WhatsApp, which checks an address before it sends messages there.
/// (https://developers.facebook.com/docs/graph-api/webhooks/getting-started)
fn verify_address(channel: &Channel, query: &str) -> Response {
    let Some(token) = &channel.verify_token else {
        let response = wrong_method(&Method::GET, "POST");
        return response.expect("a channel has no other use for GET");
    };
    let field = |name: &str| {
        let mut fields = form_urlencoded::parse(query.as_bytes());
        let field = fields.find(|(found, _)| found == name);
        field.map_or_else(String::new, |(_, value)| value.into_owned())
    };
    let given = field("hub.verify_token");
    if !bool::from(given.as_bytes().ct_eq(token.expose_secret().as_bytes())) {
        let detail = "hub.verify_token: not the text in verify_token_env of this channel";
        return error_response(StatusCode::FORBIDDEN, detail);
    }
    text(field("hub.challenge"))
}

fn text(text: String) -> Response {
    let mut response = Response::new(full(text));
    let plain = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, plain);
    response
}
