//! The deadline of a gRPC call, for the client and the server.
//!
//! The header `grpc-timeout` limits the whole call, with all messages of its streams. (“gRPC over
//! HTTP2”, sections “Requests” and “Responses”.)

#[cfg(feature = "tonic")]
pub(super) mod status;

use hyper::body::{Body, Bytes, Frame, SizeHint};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Response, Version};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

const TIMEOUT: &str = "grpc-timeout";

const CONTENT: &str = "application/grpc";

/// The number in the header has at most eight digits.
const MAX_DIGITS: usize = 8;

/// The units of the header in nanoseconds, the smallest first.
const UNITS: [(char, u64); 6] = [
    ('n', 1),
    ('u', 1_000),
    ('m', 1_000_000),
    ('S', 1_000_000_000),
    ('M', 60 * 1_000_000_000),
    ('H', 60 * 60 * 1_000_000_000),
];

/// A body that ends with `DEADLINE_EXCEEDED` at the deadline of its call, if it has one.
pub(super) struct DeadlineBody<B> {
    /// Dropped at the deadline, which stops the work.
    body: Option<B>,
    timer: Option<Pin<Box<Sleep>>>,
}

/// Whether a request is a gRPC call. gRPC-Web is none: it has its trailers in the body.
pub(super) fn is_call(version: Version, headers: &HeaderMap) -> bool {
    if version != Version::HTTP_2 {
        return false;
    }
    let content = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
    let suffix = content.and_then(|it| it.strip_prefix(CONTENT.as_bytes()));
    matches!(suffix, Some([] | [b'+' | b';', ..]))
}

/// The time that a request has, if it is a gRPC call with a valid timeout.
pub(super) fn timeout(version: Version, headers: &HeaderMap) -> Option<Duration> {
    if !is_call(version, headers) {
        return None;
    }
    let text = headers.get(TIMEOUT)?.to_str().ok()?;
    let (unit, nanos) = UNITS.into_iter().find(|(unit, _)| text.ends_with(*unit))?;
    let digits = text.strip_suffix(unit)?;
    if digits.len() > MAX_DIGITS || !digits.bytes().all(|it| it.is_ascii_digit()) {
        return None;
    }
    Duration::from_nanos(nanos).checked_mul(digits.parse().ok()?)
}

/// Tells the server the time until `deadline`. It is rounded up, so that the client gives up first.
pub(super) fn set_timeout(headers: &mut HeaderMap, deadline: Instant) {
    let left = deadline.saturating_duration_since(Instant::now());
    for (unit, nanos) in UNITS {
        let digits = left.as_nanos().div_ceil(nanos.into()).to_string();
        if digits.len() <= MAX_DIGITS {
            let value = HeaderValue::try_from(format!("{digits}{unit}"));
            // The header is there already, so this needs no room.
            if let (Some(header), Ok(value)) = (headers.get_mut(TIMEOUT), value) {
                *header = value;
            }
            return;
        }
    }
}

/// The response to a call whose handler has not begun its response in time.
pub(super) fn deadline_exceeded<B: Default>() -> Response<B> {
    let mut response = Response::new(B::default());
    let headers = response.headers_mut();
    *headers = deadline_trailers();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(CONTENT));
    response
}

fn deadline_trailers() -> HeaderMap {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("4"));
    let message = HeaderValue::from_static("the deadline of the call has passed");
    trailers.insert("grpc-message", message);
    trailers
}

impl<B> DeadlineBody<B> {
    pub(super) fn new(body: B, deadline: Option<Instant>) -> Self {
        Self {
            body: Some(body),
            timer: deadline.map(|at| Box::pin(sleep_until(at))),
        }
    }

    /// Whether the deadline has ended the body.
    pub(super) fn has_expired(&self) -> bool {
        self.body.is_none()
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for DeadlineBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = self.get_mut();
        let Some(body) = &mut this.body else {
            return Poll::Ready(None);
        };
        if let Some(timer) = &mut this.timer {
            // A timer fires up to a millisecond late, and the other side could then be first.
            let is_late =
                Instant::now() >= timer.deadline() || timer.as_mut().poll(context).is_ready();
            if is_late && !body.is_end_stream() {
                this.body = None;
                return Poll::Ready(Some(Ok(Frame::trailers(deadline_trailers()))));
            }
        }
        let frame = Pin::new(body).poll_frame(context);
        let has_ended = match &frame {
            Poll::Pending => false,
            Poll::Ready(Some(Ok(frame))) => frame.is_trailers(),
            Poll::Ready(_) => true,
        };
        if has_ended {
            this.timer = None;
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        match (&self.body, &self.timer) {
            (Some(body), None) => body.size_hint(),
            // The deadline may cut the body short.
            _ => SizeHint::default(),
        }
    }
}
