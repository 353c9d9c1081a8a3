//! Turns a slow answer into a stream of events, so that proxies and clients do not end the call.

use crate::run::event_stream::drive;
use crate::tools::mcp::VERSION_HEADER;
use astromesh_core::http::read_bounded;
use astromesh_core::http::response::{Response, event_stream};
use astromesh_core::model_api::answer_outcome::AnswerOutcome;
use astromesh_core::model_api::answer_status::AnswerStatus;
use futures_util::future::BoxFuture;
use hyper::body::Bytes;
use hyper::header::{ACCEPT, HeaderMap};
use serde_json::value::RawValue;
use serde_json::{Value, json as value};
use std::time::Duration;
use tokio::time::timeout;

/// The longest silence. Many clients and proxies give up after 60 s.
const INTERVAL: Duration = Duration::from_secs(10);

/// What a client gets while it waits.
pub(super) enum KeepAlive {
    Nothing,
    Comments,
    /// Notifications with this token.
    Progress(Value),
}

impl KeepAlive {
    /// For a request with these headers and this `progressToken`.
    pub(super) fn new(headers: &HeaderMap, token: Option<Value>, allows_comments: bool) -> Self {
        let accept = headers.get_all(ACCEPT).iter();
        let mut accept = accept.filter_map(|accept| accept.to_str().ok());
        if !accept.any(|accept| accept.contains("text/event-stream")) {
            return Self::Nothing;
        }
        match token {
            Some(token) => Self::Progress(token),
            // The SDKs name their revision. A script often lists events in `Accept`, but reads only JSON.
            None if allows_comments && headers.contains_key(VERSION_HEADER) => Self::Comments,
            None => Self::Nothing,
        }
    }

    /// Returns a quick `answer` as it is, and a slow one of up to `max_bytes` at the end of a stream.
    pub(super) async fn respond(
        self,
        mut answer: BoxFuture<'static, Response>,
        max_bytes: usize,
    ) -> Response {
        if matches!(self, Self::Nothing) {
            return answer.await;
        }
        if let Ok(answer) = timeout(INTERVAL, &mut answer).await {
            return answer;
        }
        let status = AnswerStatus::default();
        status.set(true, &AnswerOutcome::Abandoned);
        let recorded = status.clone();
        let mut response = event_stream(drive(|events| async move {
            for count in 1_u64.. {
                drop(events.send(self.event(count)));
                if let Ok(answer) = timeout(INTERVAL, &mut answer).await {
                    copy_outcome(&answer, &status);
                    let body = read_bounded(answer.into_body(), max_bytes).await;
                    for event in to_events(&body.unwrap_or_default()) {
                        drop(events.send(event));
                    }
                    return;
                }
            }
        }));
        response.extensions_mut().insert(recorded);
        response
    }

    fn event(&self, count: u64) -> Bytes {
        let Self::Progress(token) = self else {
            return Bytes::from_static(b": keep-alive\n\n");
        };
        let progress = value!({
            "jsonrpc": "2.0", "method": "notifications/progress",
            "params": {"progressToken": token, "progress": count, "message": "the agent is at work"},
        });
        to_event(progress.to_string().as_bytes())
    }
}

/// One event for each message of an answer. A batch has several, and a cancelled call has none.
fn to_events(body: &[u8]) -> Vec<Bytes> {
    match serde_json::from_slice::<Vec<&RawValue>>(body) {
        Ok(batch) => batch
            .iter()
            .map(|message| to_event(message.get().as_bytes()))
            .collect(),
        Err(_) if body.is_empty() => Vec::new(),
        Err(_) => vec![to_event(body)],
    }
}

/// A message as an event. JSON has no line breaks here.
fn to_event(message: &[u8]) -> Bytes {
    [b"event: message\ndata: ", message, b"\n\n"]
        .concat()
        .into()
}

/// Passes the outcome of a call to the `status` of the stream or the batch that contains its `answer`.
/// The first failure stays.
pub(super) fn copy_outcome(answer: &Response, status: &AnswerStatus) {
    if let Some(call) = answer.extensions().get::<AnswerStatus>()
        && !status.outcome().is_failure()
    {
        status.set(true, &call.outcome());
    }
}
