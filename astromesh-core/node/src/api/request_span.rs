//! The span of a request that runs an agent or a model.

use crate::api::routes::Route;
use crate::app::App;
use astromesh_core::api::{ATTEMPTS_HEADER, ROUTED_TO_HEADER};
use astromesh_core::http::response::Response;
use astromesh_server::ClientAddr;
use astromesh_telemetry::traces::{Span, instrument};
use futures_util::future::Either;
use hyper::Request;
use hyper::header::HeaderMap;
use percent_encoding::percent_decode;
use std::borrow::Cow;

/// The span of one request, if it has one.
pub(crate) struct RequestSpan(pub(crate) Option<Span>);

impl RequestSpan {
    /// Starts the span of a request. Its headers name the span from now on.
    pub(crate) fn begin<B>(
        app: &App,
        client: &ClientAddr,
        route: Option<&'static Route>,
        request: &mut Request<B>,
    ) -> Self {
        let Some(route) = route.filter(|route| route.is_traced()) else {
            return Self(None);
        };
        let route = route.path;
        let method = request.method().clone();
        let name = || format!("{method} {route}");
        let traces = app.context.traces.as_ref();
        let mut span = Span::start_server(traces, request, name);
        span.set_text("http.request.method", method.as_str());
        span.set_text("http.route", route);
        span.set_text("url.path", request.uri().path());
        span.set_text("url.scheme", if client.is_tls { "https" } else { "http" });
        Self(Some(span))
    }

    /// Returns `work`, whose log lines belong to the span.
    pub(crate) fn around<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        match &self.0 {
            Some(span) if span.has_trace() => Either::Left(instrument(span, work)),
            _ => Either::Right(work),
        }
    }

    /// Ends the span with the response.
    pub(crate) fn end(self, answer: Response) -> Response {
        let Some(mut span) = self.0 else {
            return answer;
        };
        if span.is_recording() {
            let headers = answer.headers();
            if let Some(name) = ran_by(headers) {
                span.set_text("astromesh.routed_to", &name);
            }
            let attempts = headers.get(ATTEMPTS_HEADER);
            let attempts = attempts.and_then(|count| count.to_str().ok()?.parse().ok());
            span.set_number("astromesh.attempts", attempts.unwrap_or(0));
            span.set_status(answer.status());
        }
        span.end_with(answer)
    }
}

/// Returns the name of the node that ran the request.
fn ran_by(headers: &HeaderMap) -> Option<Cow<'_, str>> {
    let name = headers.get(ROUTED_TO_HEADER)?;
    Some(percent_decode(name.as_bytes()).decode_utf8_lossy())
}
