//! How long the server of an agent may take for a run.

use crate::run::error::RunError;
use astromesh_core::http::response::{Response, is_event_stream};
use astromesh_core::http::{Body, BoxError};
use astromesh_core::streams::sse::to_event;
use hyper::StatusCode;
use hyper::body::{Bytes, Frame, SizeHint};
use hyper::header::CONTENT_LENGTH;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, Sleep, sleep_until, timeout_at};

/// Without a setting: the time until the response begins, and again until a JSON response is complete. Streams have no limit then.
const USUAL_TIMEOUT: Duration = Duration::from_secs(300);

/// The end of the time for one run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline {
    /// `timeout_seconds`, which applies to the whole run.
    timeout: Option<Duration>,
    start: Instant,
}

impl Deadline {
    /// The deadline of a run that begins now.
    pub(super) fn after(timeout: Option<Duration>) -> Self {
        let start = Instant::now();
        Self { timeout, start }
    }

    /// Waits for a part of the response.
    pub(super) fn wait<F: Future>(
        self,
        part: F,
    ) -> impl Future<Output = Result<F::Output, Elapsed>> {
        let usual = || Instant::now() + USUAL_TIMEOUT;
        timeout_at(self.end().unwrap_or_else(usual), part)
    }

    /// Says that `agent` has missed it.
    pub(super) fn error(self, agent: &str) -> RunError {
        let limit = self.timeout.unwrap_or(USUAL_TIMEOUT);
        let detail =
            format!("{agent} did not answer within {limit:?} (spec.orchestration.timeout_seconds)");
        RunError::new(StatusCode::GATEWAY_TIMEOUT, detail)
    }

    /// Ends a response that is forwarded while it arrives at the deadline: server-sent events with an error event, and others by breaking
    /// them off.
    pub(super) fn limit(
        self,
        mut response: Response,
        error: impl FnOnce() -> RunError,
    ) -> Response {
        let Some(end) = self.end() else {
            return response;
        };
        let has_events = is_event_stream(response.headers());
        if has_events {
            response.headers_mut().remove(CONTENT_LENGTH);
        }
        response.map(|body| {
            Body::new(LimitedBody {
                body: Some(body),
                end: Box::pin(sleep_until(end)),
                error: error(),
                has_events,
            })
        })
    }

    fn end(self) -> Option<Instant> {
        Some(self.start + self.timeout?)
    }
}

struct LimitedBody {
    /// `None` after the deadline.
    body: Option<Body>,
    end: Pin<Box<Sleep>>,
    error: RunError,
    has_events: bool,
}

impl hyper::body::Body for LimitedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        task: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        let Some(body) = &mut this.body else {
            return Poll::Ready(None);
        };
        if this.end.as_mut().poll(task).is_pending() {
            return Pin::new(body).poll_frame(task);
        }
        // This closes the connection, so that the server can stop its work.
        this.body = None;
        if !this.has_events {
            return Poll::Ready(Some(Err(this.error.detail.as_str().into())));
        }
        // The server may be in the middle of an event.
        let event = to_event(&this.error);
        Poll::Ready(Some(Ok(Frame::data([b"\n\n", &*event].concat().into()))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        let body = self.body.as_ref().filter(|_| !self.has_events);
        body.map_or_else(SizeHint::default, Body::size_hint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream::{self, StreamExt};
    use http_body_util::{BodyExt, StreamBody};
    use tokio::time::sleep;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_set_timeout_replaces_the_usual_one_and_is_for_the_whole_run() {
        let usual = Deadline::after(None);
        for _ in 0..2 {
            assert!(usual.wait(sleep(299 * SECOND)).await.is_ok());
        }
        assert!(usual.wait(sleep(301 * SECOND)).await.is_err());
        let long = Deadline::after(Some(600 * SECOND));
        assert!(long.wait(sleep(400 * SECOND)).await.is_ok());
        assert!(long.wait(sleep(201 * SECOND)).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_ends_with_an_error_at_the_deadline() {
        let read = async |kind: &str| {
            let first = Ok::<_, BoxError>(Frame::data(Bytes::from("data: {\"del")));
            let body = StreamBody::new(stream::iter([first]).chain(stream::pending()));
            let response = Response::builder().header("content-type", kind);
            let response = response.body(Body::new(body)).expect("it is valid");
            let deadline = Deadline::after(Some(SECOND));
            let response = deadline.limit(response, || deadline.error("ana"));
            response
                .into_body()
                .collect()
                .await
                .map(|body| body.to_bytes())
        };
        let reason = "ana did not answer within 1s (spec.orchestration.timeout_seconds)";
        let events = read("text/event-stream").await.expect("it ends");
        assert_eq!(
            events,
            format!("data: {{\"del\n\ndata: {{\"detail\":\"{reason}\"}}\n\n")
        );
        let error = read("application/jsonl").await.expect_err("it breaks off");
        assert_eq!(error.to_string(), reason);
    }
}
