//! Counts requests by how they ended. The answer of an agent or a model can fail long after its status was sent, so it is counted at its
//! end: with 502 if it broke off, or if its last event is an error.

use crate::api::routes::Route;
use crate::app::App;
use astromesh_core::api::ROUTED_TO_HEADER;
use astromesh_core::http::response::{Response, is_stream};
use astromesh_core::http::{Body, BoxError};
use astromesh_router::is_declined;
use hyper::StatusCode;
use hyper::body::{Bytes, Frame, SizeHint};
use hyper::header::HeaderValue;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

/// A request that is counted when this is dropped.
struct RequestCount {
    app: Arc<App>,
    route: Option<&'static Route>,
    ran_by: Option<HeaderValue>,
    status: StatusCode,
    /// The time until the response began.
    latency: Duration,
}

/// The body of an answer. A client that hangs up does not make it fail.
struct CountedBody {
    body: Body,
    count: RequestCount,
    /// The last part, if this is a stream. Only that is read.
    last: Option<Bytes>,
}

/// Counts a response that began after `latency`, now or at its end.
pub(crate) fn counted(
    app: &Arc<App>,
    route: Option<&'static Route>,
    response: Response,
    latency: Duration,
) -> Response {
    if is_declined(&response) {
        // The request goes on at its gateway.
        return response;
    }
    let count = RequestCount {
        app: Arc::clone(app),
        route,
        ran_by: response.headers().get(ROUTED_TO_HEADER).cloned(),
        status: response.status(),
        latency,
    };
    if !count.status.is_success() || !route.is_some_and(Route::is_traced) {
        return response;
    }
    let last = is_stream(response.headers()).then(Bytes::new);
    response.map(|body| Body::new(CountedBody { body, count, last }))
}

impl Drop for RequestCount {
    fn drop(&mut self) {
        let app = &self.app;
        if self.route.is_some_and(Route::is_traced) {
            app.recent_load.count(self.status);
        }
        app.router.metrics.count_response(
            |name| app.knows_node(name),
            Route::label(self.route),
            self.ran_by.as_ref(),
            self.status,
            self.latency,
        );
    }
}

impl Drop for CountedBody {
    fn drop(&mut self) {
        if self.last.as_deref().is_some_and(ends_with_error) {
            self.count.status = StatusCode::BAD_GATEWAY;
        }
    }
}

impl hyper::body::Body for CountedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        match &frame {
            Some(Ok(frame)) => {
                if let (Some(last), Some(data)) = (&mut self.last, frame.data_ref()) {
                    last.clone_from(data);
                }
            }
            Some(Err(_)) => self.count.status = StatusCode::BAD_GATEWAY,
            None => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Whether the last JSON event in this part of a stream is an error, in the format of a model API or of a run.
fn ends_with_error(events: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Event {
        error: Option<IgnoredAny>,
        detail: Option<IgnoredAny>,
        #[serde(rename = "type")]
        kind: Option<String>,
        /// MCP sends the errors of its callers with the status 200, too.
        jsonrpc: Option<IgnoredAny>,
    }
    let lines = events.rsplit(|byte| *byte == b'\n');
    let mut data = lines.map(|line| line.strip_prefix(b"data:").unwrap_or(line).trim_ascii());
    let last = data.find(|data| data.starts_with(b"{"));
    let last = last.and_then(|data| serde_json::from_slice::<Event>(data).ok());
    last.is_some_and(|event| match event.kind.as_deref() {
        Some(kind) => matches!(kind, "error" | "response.failed"),
        None => event.error.or(event.detail).is_some() && event.jsonrpc.is_none(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_event_says_whether_a_stream_has_failed() {
        for (events, expected) in [
            (
                "data: {\"error\":{\"message\":\"no\"}}\n\ndata: [DONE]\n\n",
                true,
            ),
            ("event: error\ndata: {\"type\":\"error\"}\n\n", true),
            ("data: {\"type\":\"response.failed\"}\n\n", true),
            ("{\"response\":\"a\"}\n{\"error\":\"no\"}\n", true),
            ("data: {\"detail\":\"the run has failed\"}\n\n", true),
            ("data: {\"choices\":[],\"error\":null}\n\n", false),
            (
                "data: {\"type\":\"tool\",\"error\":\"a step failed\"}\n\n",
                false,
            ),
            ("data: {\"jsonrpc\":\"2.0\",\"error\":{}}\n\n", false),
            ("data: [DONE]\n\n", false),
            ("", false),
        ] {
            assert_eq!(ends_with_error(events.as_bytes()), expected, "{events}");
        }
    }
}
