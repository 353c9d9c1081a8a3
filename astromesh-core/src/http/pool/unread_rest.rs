//! Keeps the connection of a response that its reader drops just before the end.
//!
//! A connection serves the next request only after the whole body. But a caller may need only the status, and the reader of a stream stops
//! at `[DONE]`, which servers send before the end of the body. A task then reads the rest. Any other response that is dropped closes its
//! connection at once, which tells the server to stop.

use crate::http::body::{BoxError, read_bounded};
use hyper::body::{Body as _, Bytes, Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::timeout;

/// How long the rest may take. The server has written it already, but Nagle's algorithm may hold it back until a delayed acknowledgement,
/// which takes 40 ms on Linux. A server that never ends its body delays its next request by this time.
const REST_TIMEOUT: Duration = Duration::from_millis(50);

/// The longest rest of a known length that is read. A longer one costs more than a new connection.
const MAX_REST_BYTES: u64 = 16 * 1_024;

/// Only the line breaks that end its event may follow `[DONE]`.
const BYTES_AFTER_DONE: usize = "\r\n\r\n".len();

/// A body whose rest is read when it is dropped, if its server has nothing left to generate.
pub(super) struct FinishingBody<B: ServerBody> {
    /// `None` only while it is dropped.
    body: Option<B>,
    /// Whether `[DONE]` is the last text that it has returned. If a server splits that word, only the connection is lost.
    is_at_done: bool,
}

/// A body that a task can read.
pub(super) trait ServerBody:
    hyper::body::Body<Data = Bytes, Error = BoxError> + Send + Unpin + 'static
{
}

impl<B: hyper::body::Body<Data = Bytes, Error = BoxError> + Send + Unpin + 'static> ServerBody
    for B
{
}

impl<B: ServerBody> FinishingBody<B> {
    pub(super) fn new(body: B) -> Self {
        Self {
            body: Some(body),
            is_at_done: false,
        }
    }

    /// How many bytes may still come. `None` if the rest is not worth reading.
    fn rest_bytes(&self) -> Option<usize> {
        match self.size_hint().exact() {
            _ if self.is_end_stream() => None,
            Some(bytes) => (bytes <= MAX_REST_BYTES).then_some(bytes as usize),
            None => self.is_at_done.then_some(BYTES_AFTER_DONE),
        }
    }
}

impl<B: ServerBody> Drop for FinishingBody<B> {
    fn drop(&mut self) {
        if let Some(bytes) = self.rest_bytes()
            && let Ok(runtime) = Handle::try_current()
            && let Some(body) = self.body.take()
        {
            let rest = read_bounded(body, bytes);
            runtime.spawn(async { drop(timeout(REST_TIMEOUT, rest).await) });
        }
    }
}

impl<B: ServerBody> hyper::body::Body for FinishingBody<B> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Some(body) = &mut self.body else {
            return Poll::Ready(None);
        };
        let frame = ready!(Pin::new(body).poll_frame(context));
        let data = frame.as_ref().and_then(|it| it.as_ref().ok()?.data_ref());
        match data.map(|data| data.trim_ascii_end()) {
            Some([]) => {}
            Some(text) => self.is_at_done = text.ends_with(b"[DONE]"),
            None => self.is_at_done = false,
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(B::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(B::size_hint).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::{BodyExt, StreamBody};
    use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
    use tokio::task::yield_now;
    use tokio::time::sleep;

    /// Reads a stream with these parts, and drops it. Returns its server, which is closed when the connection is.
    async fn dropped_after(parts: &[&'static str]) -> UnboundedSender<&'static str> {
        let (server, mut sent) = unbounded_channel::<&'static str>();
        let frames = futures_util::stream::poll_fn(move |context| {
            let part = ready!(sent.poll_recv(context));
            Poll::Ready(part.map(|part| Ok::<_, BoxError>(Frame::data(Bytes::from(part)))))
        });
        let mut response = FinishingBody::new(StreamBody::new(frames));
        for part in parts {
            server.send(part).expect("it is open");
            let frame = response.frame().await.expect("a frame").expect("no error");
            assert_eq!(frame.into_data().expect("data"), *part);
        }
        server
    }

    #[tokio::test(start_paused = true)]
    async fn an_unfinished_stream_is_closed_at_once() {
        for parts in [
            &[][..],
            &["data: {}\n\n"],
            &["data: {\"content\": \"[DONE]\"}\n\n"],
            &["data: [DONE]\n\n", "data: {}\n\n"],
        ] {
            assert!(dropped_after(parts).await.is_closed(), "{parts:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_finished_stream_stays_open_until_the_timeout_or_further_data() {
        for parts in [
            &["data: {}\n\ndata: [DONE]\n\n"][..],
            &["data:[DONE]\r\n", "\r\n"],
        ] {
            let silent = dropped_after(parts).await;
            sleep(REST_TIMEOUT / 2).await;
            assert!(!silent.is_closed(), "{parts:?}");
            sleep(REST_TIMEOUT).await;
            assert!(silent.is_closed(), "{parts:?}");

            let generating = dropped_after(parts).await;
            generating.send("data: {}\n\n").expect("it is open");
            yield_now().await;
            assert!(generating.is_closed(), "{parts:?}");
        }
    }
}
