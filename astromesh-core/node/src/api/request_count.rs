//! Counts requests by how they ended. The answer of an agent or a model can fail long after its status was sent, so it is counted at its
//! end: with 502 if it broke off, or if its last event is an error.

use crate::api::routes::Route;
use crate::app::App;
use astromesh_core::api::ROUTED_TO_HEADER;
use astromesh_core::http::response::Response;
use astromesh_core::http::{Body, BoxError};
use astromesh_router::{StreamEnd, is_declined};
use hyper::StatusCode;
use hyper::body::{Bytes, Frame, SizeHint};
use hyper::header::HeaderValue;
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
    end: StreamEnd,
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
    let end = StreamEnd::new(response.headers());
    response.map(|body| Body::new(CountedBody { body, count, end }))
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
        if self.end.is_error() {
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
            Some(Ok(frame)) => self.end.add(frame),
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
