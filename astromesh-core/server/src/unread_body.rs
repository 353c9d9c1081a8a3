//! Bodies of requests that were answered without reading them to the end.
//!
//! The next request on a connection begins after the body. So a short rest is read and dropped, and otherwise the response says that
//! the connection closes.

use astromesh_core::http::{ACKNOWLEDGEMENT_TIMEOUT, Body, BoxError};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Bytes, Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::timeout;

/// The longest rest that is read.
const MAX_BYTES: u64 = 64 * 1_024;

/// Bodies come right behind the header, often in a packet of their own.
const PATIENCE: Duration = Duration::from_millis(20);

/// Gets what is left of a body when the request has been answered.
pub(crate) struct Unread(Arc<Mutex<UnreadRest>>);

enum UnreadRest {
    /// The request is not answered yet.
    Unknown,
    Dropped(Incoming),
    /// Nobody asks any more.
    Unneeded,
}

struct WatchedBody {
    /// `None` once it is dropped.
    body: Option<Incoming>,
    rest: Arc<Mutex<UnreadRest>>,
}

/// Returns the body for those who answer the request.
pub(crate) fn watch(body: Incoming) -> (Body, Unread) {
    let rest = Arc::new(Mutex::new(UnreadRest::Unknown));
    let watched = WatchedBody {
        body: Some(body),
        rest: Arc::clone(&rest),
    };
    (watched.boxed_unsync(), Unread(rest))
}

impl Unread {
    /// Discards the rest in the background. If it arrived at a closed connection, the reset could overtake the response.
    pub(crate) fn linger(self) {
        let rest = std::mem::replace(&mut *self.0.lock(), UnreadRest::Unneeded);
        if let UnreadRest::Dropped(mut body) = rest {
            let discard = async move { while let Some(Ok(_)) = body.frame().await {} };
            tokio::spawn(timeout(ACKNOWLEDGEMENT_TIMEOUT, discard));
        }
    }

    /// Whether the next request can follow. Call this when there is a response. `waits` says that the client sends the body only if it
    /// is read.
    pub(crate) async fn skip(self, waits: bool) -> bool {
        let rest = std::mem::replace(&mut *self.0.lock(), UnreadRest::Unneeded);
        let UnreadRest::Dropped(mut body) = rest else {
            return true;
        };
        if waits || body.size_hint().lower() > MAX_BYTES {
            return false;
        }
        let skip = async {
            let mut bytes = 0;
            while let Some(frame) = body.frame().await {
                let data = frame.map(Frame::into_data).ok()?;
                bytes += data.map_or(0, |data| data.len() as u64);
                if bytes > MAX_BYTES {
                    return None;
                }
            }
            Some(())
        };
        matches!(timeout(PATIENCE, skip).await, Ok(Some(())))
    }
}

impl Drop for WatchedBody {
    fn drop(&mut self) {
        if let Some(body) = self.body.take_if(|body| !body.is_end_stream()) {
            let mut rest = self.rest.lock();
            // After the response, only dropping the body ends the connection.
            if matches!(*rest, UnreadRest::Unknown) {
                *rest = UnreadRest::Dropped(body);
            }
        }
    }
}

impl hyper::body::Body for WatchedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match &mut self.body {
            Some(body) => Pin::new(body).poll_frame(context).map_err(Into::into),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body
            .as_ref()
            .is_none_or(hyper::body::Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        let body = self.body.as_ref();
        body.map_or_else(|| SizeHint::with_exact(0), hyper::body::Body::size_hint)
    }
}
