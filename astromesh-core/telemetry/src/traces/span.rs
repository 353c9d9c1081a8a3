//! One operation that this node performs for a request, until the last byte of the response is sent.

use super::Traces;
use super::export::DISCARDED;
use astromesh_core::http::response::Response;
use astromesh_core::http::{Body, BoxError};
use hyper::body::{Body as _, Bytes, Frame, SizeHint};
use hyper::header::{HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Request, StatusCode};
use opentelemetry::propagation::TextMapPropagator;
use opentelemetry::trace::{
    FutureExt, Span as _, SpanBuilder, SpanId, SpanKind, Status, TraceContextExt, TraceId, Tracer,
    WithContext,
};
use opentelemetry::{Array, Context, KeyValue, Value};
use opentelemetry_http::{HeaderExtractor, HeaderInjector};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};

const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
const TRACESTATE: HeaderName = HeaderName::from_static("tracestate");

/// Length of `traceparent` in version 00. Later versions may be longer.
const TRACEPARENT_BYTES: usize = 55;

/// Longest name and longest text attribute. Clients and models choose some of them, so longer ones are cut.
const MAX_TEXT_BYTES: usize = 256;

/// The trace and the span that the running code belongs to, for the log.
pub fn current() -> Option<(TraceId, SpanId)> {
    Context::map_current(|context| {
        let span = context.span();
        let context = span.span_context();
        context
            .is_valid()
            .then(|| (context.trace_id(), context.span_id()))
    })
}

/// Makes `span` the [`current`] one while `work` runs.
pub fn instrument<F: Future>(span: &Span, work: F) -> WithContext<F> {
    work.with_context(span.context.clone())
}

/// The trace headers of a request, for the requests that this node sends on its behalf.
#[derive(Clone, Debug, Default)]
pub struct TraceHeaders {
    headers: HeaderMap,
    traces: Option<Arc<Traces>>,
}

impl TraceHeaders {
    /// Copies the trace headers from `headers`, valid or not. Several `tracestate` fields are one list, and become one field.
    pub fn of(headers: &HeaderMap, traces: Option<&Arc<Traces>>) -> Self {
        let mut copy = HeaderMap::new();
        for parent in headers.get_all(TRACEPARENT) {
            copy.append(TRACEPARENT, parent.clone());
        }
        let states: Vec<_> = headers
            .get_all(TRACESTATE)
            .iter()
            .map(HeaderValue::as_bytes)
            .filter(|state| !state.is_empty())
            .collect();
        if !states.is_empty()
            && let Ok(state) = HeaderValue::from_bytes(&states.join(&b','))
        {
            copy.insert(TRACESTATE, state);
        }
        Self {
            headers: copy,
            traces: traces.cloned(),
        }
    }

    /// Reads a trace context from a message, whose fields have the names of the headers. `None` if it has no valid one.
    pub fn of_fields(traceparent: &str, tracestate: Option<&str>) -> Option<Self> {
        let mut headers = HeaderMap::new();
        headers.insert(TRACEPARENT, traceparent.parse().ok()?);
        let state = tracestate.and_then(|state| state.parse().ok());
        headers.extend(state.map(|state| (TRACESTATE, state)));
        has_parent(&headers).then_some(Self {
            headers,
            traces: None,
        })
    }

    /// The names and values of the headers, for the fields of a message.
    pub fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        let headers = self.headers.iter();
        headers.filter_map(|(name, value)| Some((name.as_str(), value.to_str().ok()?)))
    }

    /// Adds them to a request, in place of the headers with their names.
    pub fn write(&self, headers: &mut HeaderMap) {
        headers.extend(self.headers.clone());
    }

    /// Moves a request into their trace, unless its client has named one in the headers.
    pub fn adopt(&self, request: &mut Parts) {
        if request.extensions.get::<NewTrace>().is_some() || !has_parent(&request.headers) {
            request.headers.remove(TRACESTATE);
            self.write(&mut request.headers);
        }
    }
}

/// Marks a request that came without a trace. Its headers name a trace that this node has begun.
#[derive(Clone, Copy, Debug)]
struct NewTrace;

/// An operation in progress. It ends when it is dropped. It does nothing if tracing is off or the trace is not sampled.
#[derive(Debug, Default)]
pub struct Span {
    /// For the log, also if tracing is off.
    context: Context,
    recording: Option<Box<Recording>>,
}

#[derive(Debug)]
struct Recording {
    span: opentelemetry_sdk::trace::Span,
    kind: SpanKind,
    outcome: SpanStatus,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SpanStatus {
    Unknown,
    Success,
    Failure,
}

impl Span {
    /// Starts a span below the one in `headers`, and replaces that one in `headers`.
    pub fn start(
        traces: Option<&Arc<Traces>>,
        kind: SpanKind,
        headers: &mut HeaderMap,
        name: impl FnOnce() -> String,
    ) -> Self {
        let parent = extract(headers);
        let Some(traces) = traces else {
            return Self {
                context: parent,
                recording: None,
            };
        };
        let name = truncate(&name());
        let builder = SpanBuilder::from_name(name).with_kind(kind.clone());
        let span = traces.tracer.build_with_context(builder, &parent);
        let context = Context::new().with_remote_span_context(span.span_context().clone());
        inject(&context, headers);
        Self {
            context,
            recording: span.is_recording().then(|| {
                Box::new(Recording {
                    span,
                    kind,
                    outcome: SpanStatus::Unknown,
                })
            }),
        }
    }

    /// Starts the span of a request that this node has received. Its headers name the span from now on.
    pub fn start_server<B>(
        traces: Option<&Arc<Traces>>,
        request: &mut Request<B>,
        name: impl FnOnce() -> String,
    ) -> Self {
        if traces.is_some() && !has_parent(request.headers()) {
            request.extensions_mut().insert(NewTrace);
        }
        Self::start(traces, SpanKind::Server, request.headers_mut(), name)
    }

    /// Starts a span for a step that this node performs for a request with these trace headers. Also returns the headers for the requests
    /// of the step.
    pub fn start_step(
        parent: &TraceHeaders,
        name: impl FnOnce() -> String,
    ) -> (Self, TraceHeaders) {
        let mut step = parent.clone();
        let traces = parent.traces.as_ref();
        let span = Self::start(traces, SpanKind::Internal, &mut step.headers, name);
        (span, step)
    }

    /// Makes this span the [`current`] one while `work` runs.
    pub fn in_scope<T>(&self, work: impl FnOnce() -> T) -> T {
        let _guard = self.context.clone().attach();
        work()
    }

    /// The same as a function, which may outlive the span.
    pub fn scope(&self) -> impl Fn(&dyn Fn()) + Send + Sync + use<> {
        let context = self.context.clone();
        move |work| {
            let _guard = context.clone().attach();
            work();
        }
    }

    /// Whether it belongs to a trace, which log lines name.
    pub fn has_trace(&self) -> bool {
        self.context.has_active_span()
    }

    /// Whether attributes are of any use.
    pub fn is_recording(&self) -> bool {
        self.recording.is_some()
    }

    /// Sets a text attribute.
    pub fn set_text(&mut self, name: &'static str, text: &str) {
        if let Some(recording) = &mut self.recording {
            let attribute = KeyValue::new(name, truncate(text));
            recording.span.set_attribute(attribute);
        }
    }

    /// Sets an attribute that is a list of texts.
    pub fn set_texts(&mut self, name: &'static str, texts: &[String]) {
        if let Some(recording) = &mut self.recording {
            let texts = texts.iter().map(|text| truncate(text).into());
            let list = Value::Array(Array::String(texts.collect()));
            recording.span.set_attribute(KeyValue::new(name, list));
        }
    }

    /// Sets a number attribute.
    pub fn set_number(&mut self, name: &'static str, number: u64) {
        if let Some(recording) = &mut self.recording {
            let number = i64::try_from(number).unwrap_or(i64::MAX);
            recording.span.set_attribute(KeyValue::new(name, number));
        }
    }

    /// Records that the operation succeeded.
    pub fn succeed(&mut self) {
        if let Some(recording) = &mut self.recording {
            recording.outcome = SpanStatus::Success;
        }
    }

    /// Leaves the span out of its trace, because the operation has not taken place. No span may be below it.
    pub fn discard(&mut self) {
        if let Some(mut recording) = self.recording.take() {
            recording.span.update_name(DISCARDED);
        }
    }

    /// Records the status of the response. Which ones are failures depends on the kind of the span.
    pub fn set_status(&mut self, status: StatusCode) {
        self.succeed();
        self.set_number("http.response.status_code", status.as_u16().into());
        let is_server = self
            .recording
            .as_ref()
            .is_some_and(|recording| recording.kind == SpanKind::Server);
        // A server does not fail if it rejects a bad request.
        if status.is_server_error() || !is_server && !status.is_success() {
            self.set_text("error.type", status.as_str());
            self.record_failure(status.canonical_reason().unwrap_or("failed"));
        }
    }

    /// Records a failure without a response, such as `timeout`.
    pub fn fail(&mut self, error_type: &'static str) {
        self.set_text("error.type", error_type);
        self.record_failure(error_type);
    }

    /// The first failure is the cause of later ones.
    fn record_failure(&mut self, description: &'static str) {
        if let Some(recording) = &mut self.recording
            && recording.outcome != SpanStatus::Failure
        {
            recording.outcome = SpanStatus::Failure;
            recording.span.set_status(Status::error(description));
        }
    }

    /// Ends the span when the body of `response` is sent or dropped.
    pub fn end_with(self, response: Response) -> Response {
        if !self.is_recording() {
            return response;
        }
        response.map(|body| {
            Body::new(TracedBody {
                body,
                span: self,
                is_complete: false,
            })
        })
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        // The work was cancelled, for example because the client has disconnected.
        if let Some(recording) = &self.recording
            && recording.outcome == SpanStatus::Unknown
        {
            self.fail("abandoned");
        }
    }
}

fn extract(headers: &HeaderMap) -> Context {
    // The propagator accepts ids that are too short.
    let is_complete = |value: &HeaderValue| value.len() >= TRACEPARENT_BYTES;
    if !headers.get(TRACEPARENT).is_some_and(is_complete) {
        return Context::new();
    }
    let joined = TraceHeaders::of(headers, None).headers;
    TraceContextPropagator::new().extract_with_context(&Context::new(), &HeaderExtractor(&joined))
}

fn has_parent(headers: &HeaderMap) -> bool {
    extract(headers).span().span_context().is_valid()
}

fn inject(context: &Context, headers: &mut HeaderMap) {
    TraceContextPropagator::new().inject_context(context, &mut HeaderInjector(headers));
    // The propagator writes this header also for a trace without state.
    if headers.get(TRACESTATE).is_some_and(HeaderValue::is_empty) {
        headers.remove(TRACESTATE);
    }
}

fn truncate(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned()
}

/// A response body that ends a span.
struct TracedBody {
    // Dropped first: spans inside of it are below this one.
    body: Body,
    span: Span,
    is_complete: bool,
}

impl Drop for TracedBody {
    fn drop(&mut self) {
        if !self.is_complete && !self.body.is_end_stream() {
            self.span
                .record_failure("the client did not read the whole response");
        }
    }
}

impl hyper::body::Body for TracedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        task: &mut TaskContext<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Self {
            body,
            span,
            is_complete,
        } = self.get_mut();
        let frame = span.in_scope(|| Pin::new(body).poll_frame(task));
        match &frame {
            Poll::Ready(None) => *is_complete = true,
            Poll::Ready(Some(Err(_))) => span.record_failure("the response body failed"),
            Poll::Ready(Some(Ok(_))) | Poll::Pending => {}
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
