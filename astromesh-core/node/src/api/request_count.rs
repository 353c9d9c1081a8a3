//! Counts requests by how they ended. The answer of an agent or a model can fail long after its status was sent, so it is counted at its
//! end: with 502 if it broke off, or if its last event is an error.

use crate::api::routes::Route;
use crate::app::App;
use astromesh_core::api::ROUTED_TO_HEADER;
use astromesh_core::http::response::Response;
use astromesh_core::http::{Body, BoxError};
use astromesh_core::model_api::error_reason::error_reason;
use astromesh_router::{StreamEnd, is_declined};
use hyper::body::{Bytes, Frame, SizeHint};
use hyper::header::HeaderValue;
use hyper::{StatusCode, Uri};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

/// How much of the body of an error is kept for its message.
const MAX_ERROR_BYTES: usize = 4_096;

/// A request that is counted when this is dropped.
struct RequestCount {
    app: Arc<App>,
    route: Option<&'static Route>,
    ran_by: Option<HeaderValue>,
    status: StatusCode,
    /// The time until the response began.
    latency: Duration,
    /// What a client has asked for. `None` if another node forwards the request, which counts it there.
    client_uri: Option<Uri>,
    /// The beginning of the body, if the status says that the request has failed.
    error_body: Option<Vec<u8>>,
}

/// The body of an answer. A client that hangs up does not make it fail.
struct CountedBody {
    body: Body,
    count: RequestCount,
    end: StreamEnd,
}

/// Counts a response in the metrics, at once or when its body ends. `latency` is the time until its header. `client_uri` is set if a client
/// has called an agent or a model.
pub(crate) fn counted(
    app: &Arc<App>,
    route: Option<&'static Route>,
    client_uri: Option<Uri>,
    response: Response,
    latency: Duration,
) -> Response {
    if is_declined(&response) {
        // The request goes on at its gateway.
        return response;
    }
    let needs_message = client_uri.is_some() && is_failure(response.status());
    let count = RequestCount {
        app: Arc::clone(app),
        route,
        ran_by: response.headers().get(ROUTED_TO_HEADER).cloned(),
        status: response.status(),
        latency,
        client_uri,
        error_body: needs_message.then(Vec::new),
    };
    let may_fail_later = count.status.is_success() && route.is_some_and(Route::is_traced);
    if !may_fail_later && !needs_message {
        return response;
    }
    let end = StreamEnd::new(response.headers());
    response.map(|body| Body::new(CountedBody { body, count, end }))
}

/// Whether a client did not get its answer, for a reason other than its own mistake.
fn is_failure(status: StatusCode) -> bool {
    status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS
}

impl RequestCount {
    /// Describes the failure of a request for `path`. `None` if it has not failed.
    fn error(&self, path: &str) -> Option<String> {
        if !is_failure(self.status) {
            return None;
        }
        let Some(body) = &self.error_body else {
            return Some(format!(
                "{path}: the response broke off, or ended with an error"
            ));
        };
        let (status, reason) = (self.status.as_u16(), error_reason(body));
        Some(format!("{path}: HTTP {status}: {reason}"))
    }
}

impl Drop for RequestCount {
    fn drop(&mut self) {
        let app = &self.app;
        if self.route.is_some_and(Route::is_traced) {
            app.recent_load.count_request();
        }
        if let Some(uri) = &self.client_uri {
            app.client_log.add(self.error(uri.path()).as_deref());
        }
        app.context.metrics.count_response(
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
        if self.count.status.is_success() && self.end.error().is_some() {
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
        let this = &mut *self;
        match (&frame, &mut this.count.error_body) {
            (Some(Ok(frame)), Some(body)) => {
                let data = frame.data_ref().map_or(&[][..], |data| data);
                body.extend(data.iter().take(MAX_ERROR_BYTES - body.len()));
            }
            (Some(Ok(frame)), None) => this.end.add(frame),
            (Some(Err(_)), None) => this.count.status = StatusCode::BAD_GATEWAY,
            (Some(Err(_)), Some(_)) | (None, _) => {}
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
