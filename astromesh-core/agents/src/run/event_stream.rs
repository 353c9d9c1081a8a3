//! The streamed response of a run: server-sent events with text and steps, then the whole answer, then `[DONE]`.
//!
//! The response body drives the run. So the run goes no faster than the client reads, and ends when the client leaves.

use crate::run::error::RunError;
use crate::run::transcript::Transcript;
use astromesh_core::api::RunAnswer;
use astromesh_core::http::response::{Response, event_stream, json};
use astromesh_core::streams::sse::to_event;
use futures_util::FutureExt;
use futures_util::stream::{self, BoxStream, StreamExt};
use hyper::StatusCode;
use hyper::body::Bytes;
use serde::Serialize;
use serde_json::json as value;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

/// The last event.
const DONE: Bytes = Bytes::from_static(b"data: [DONE]\n\n");

/// Sends events to the client of a run. The default has no client and ignores them.
#[derive(Clone, Debug, Default)]
pub(crate) struct EventSender {
    client: Option<UnboundedSender<Result<Bytes, RunError>>>,
    transcript: Option<Transcript>,
}

impl EventSender {
    /// Whether the client wants events.
    pub(crate) fn is_streaming(&self) -> bool {
        self.client.is_some()
    }

    /// Returns a transcript that gets the text which is sent from now on.
    pub(crate) fn transcribe(&mut self) -> Transcript {
        self.transcript.get_or_insert_default().clone()
    }

    /// Sends a part of the text.
    pub(crate) fn send_text(&self, text: &str) {
        if !self.is_streaming() {
            return;
        }
        if let Some(transcript) = &self.transcript {
            transcript.push(text);
        }
        self.send(&value!({ "delta": text }));
    }

    /// Sends one event.
    pub(crate) fn send(&self, event: &impl Serialize) {
        if let Some(events) = &self.client {
            drop(events.send(Ok(to_event(event))));
        }
    }
}

/// The response of `run`, streamed or not. If the run fails before it has sent an event, the response has the status of the error.
pub(crate) async fn respond<F>(is_stream: bool, run: impl FnOnce(EventSender) -> F) -> Response
where
    F: Future<Output = Result<RunAnswer, RunError>> + Send + 'static,
{
    if !is_stream {
        let answer = run(EventSender::default()).await;
        return answer.map_or_else(RunError::into_response, |answer| {
            json(StatusCode::OK, &answer)
        });
    }
    let mut events = drive(|events| {
        let run = run(EventSender {
            client: Some(events.clone()),
            transcript: None,
        });
        async move {
            let answer = run.await.map(|answer| [to_event(&answer), DONE].concat());
            drop(events.send(answer.map(Bytes::from)));
        }
    });
    let first = match events.next().await {
        Some(Err(error)) => return error.into_response(),
        first => first,
    };
    let events = stream::iter(first).chain(events);
    event_stream(events.map(|event| event.unwrap_or_else(|error| to_event(&error))))
}

/// Returns what `task` sends. The stream drives the task, which goes no faster than the stream is read, and ends when it is dropped.
pub(crate) fn drive<T, F>(task: impl FnOnce(UnboundedSender<T>) -> F) -> BoxStream<'static, T>
where
    T: Send + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    let (sender, mut sent) = unbounded_channel();
    let mut task = task(sender).boxed().fuse();
    stream::poll_fn(move |context| {
        let next = sent.poll_recv(context);
        if next.is_pending() {
            // At its end, the task drops the sender.
            let _ = task.poll_unpin(context);
            return sent.poll_recv(context);
        }
        next
    })
    .boxed()
}
