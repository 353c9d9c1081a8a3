//! The streamed response of a run: server-sent events with text and steps, then the whole answer, then `[DONE]`.
//!
//! The response body drives the run. So the run goes no faster than the client reads, and ends when the client leaves.

use crate::run::error::RunError;
use crate::run::transcript::Transcript;
use astromesh_core::api::RunAnswer;
use astromesh_core::http::response::{Response, event_stream, json};
use astromesh_core::runs::delta::Delta;
use astromesh_core::streams::sse::to_event;
use futures_util::FutureExt;
use futures_util::stream::{self, BoxStream, StreamExt};
use hyper::StatusCode;
use hyper::body::Bytes;
use serde::Serialize;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

/// The last event.
const DONE: Bytes = Bytes::from_static(b"data: [DONE]\n\n");

/// The most events that are written at once.
const MAX_BURST: usize = 1_024;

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
        self.send(&Delta { delta: text.into() });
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
    let mut bursts = drive_bursts(|events| {
        let run = run(EventSender {
            client: Some(events.clone()),
            transcript: None,
        });
        async move {
            let answer = run.await.map(|answer| [to_event(&answer), DONE].concat());
            drop(events.send(answer.map(Bytes::from)));
        }
    });
    let mut first = bursts.next().await.unwrap_or_default();
    // An error is the last event.
    if let [Err(_)] = first[..]
        && let Some(Err(error)) = first.pop()
    {
        return error.into_response();
    }
    event_stream(stream::iter([first]).chain(bursts).map(|burst| {
        let events = burst.into_iter();
        let events = events.map(|event| event.unwrap_or_else(|error| to_event(&error)));
        events.collect::<Vec<_>>().concat().into()
    }))
}

/// Returns what `task` sends. The stream drives the task, which goes no faster than the stream is read, and ends when it is dropped.
pub(crate) fn drive<T, F>(task: impl FnOnce(UnboundedSender<T>) -> F) -> BoxStream<'static, T>
where
    T: Send + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    drive_bursts(task).flat_map(stream::iter).boxed()
}

/// The same, with all that the task has sent without a pause in one list. Joined, its events take one write.
pub(crate) fn drive_bursts<T, F>(
    task: impl FnOnce(UnboundedSender<T>) -> F,
) -> BoxStream<'static, Vec<T>>
where
    T: Send + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    let (sender, mut sent) = unbounded_channel();
    let mut task = task(sender).boxed().fuse();
    // The first event comes alone. With an error in its frame, the record of the request would not count it as output.
    let mut limit = 1;
    stream::poll_fn(move |context| {
        let mut burst = Vec::new();
        let mut count = sent.poll_recv_many(context, &mut burst, limit);
        if count.is_pending() {
            // At its end, the task drops the sender.
            let _ = task.poll_unpin(context);
            count = sent.poll_recv_many(context, &mut burst, limit);
        }
        if count.is_ready() {
            limit = MAX_BURST;
        }
        count.map(|count| (count > 0).then_some(burst))
    })
    .boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_first_event_comes_alone_and_the_others_together() {
        let bursts = drive_bursts(|sender| async move {
            for event in 0..4 {
                sender.send(event).expect("the stream is read");
            }
        });
        assert_eq!(bursts.collect::<Vec<_>>().await, [vec![0], vec![1, 2, 3]]);
    }
}
