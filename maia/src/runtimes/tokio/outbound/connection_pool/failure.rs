//! What the errors of a connection mean for a request.

use crate::runtimes::tokio::network::body::BoxError;
use crate::runtimes::tokio::outbound::send_error::{Cause, SendErrorKind};
use crate::runtimes::tokio::replay_body::AttemptBody;
use hyper::Request;
use hyper::client::conn::TrySendError;
use std::error::Error;
use std::io;

/// The stream of one request was reset, and its connection is still open.
#[cfg(feature = "http2")]
#[derive(Debug)]
pub(crate) struct StreamReset(pub(crate) h2::Reason);

#[cfg(feature = "http2")]
impl std::fmt::Display for StreamReset {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the HTTP/2 stream was reset: {}", self.0)
    }
}

#[cfg(feature = "http2")]
impl Error for StreamReset {}

/// The request, if a connection from the pool was closed before any of it was written. Another connection can then take it.
pub(super) fn unsent(
    mut error: TrySendError<Request<AttemptBody>>,
    is_reused: bool,
) -> Result<Request<AttemptBody>, Cause> {
    match error.take_message() {
        Some(request) if is_reused => Ok(request),
        Some(_) => Err(not_connected(&error.into_error())),
        None => {
            let error = error.into_error();
            #[cfg(feature = "http2")]
            if is_refused_stream(&error) {
                return Err(not_connected(&error));
            }
            #[cfg(feature = "http2")]
            if let Some(reset) = stream_reset(&error) {
                return Err((SendErrorKind::NoResponse, io::Error::other(reset)));
            }
            Err((SendErrorKind::NoResponse, describe(&error)))
        }
    }
}

/// Whether the server has said that it does not process the request, as during a graceful shutdown (RFC 9113, section 8.7).
#[cfg(feature = "http2")]
fn is_refused_stream(error: &hyper::Error) -> bool {
    let cause = error.source().and_then(|it| it.downcast_ref::<h2::Error>());
    cause.is_some_and(|cause| {
        let refusal = if cause.is_go_away() {
            h2::Reason::NO_ERROR
        } else {
            h2::Reason::REFUSED_STREAM
        };
        cause.is_remote() && cause.reason() == Some(refusal)
    })
}

#[cfg(feature = "http2")]
fn stream_reset(error: &hyper::Error) -> Option<StreamReset> {
    let cause = error.source()?.downcast_ref::<h2::Error>()?;
    if !cause.is_reset() {
        return None;
    }
    cause.reason().map(StreamReset)
}

pub(super) fn invalid(cause: impl Into<BoxError>) -> Cause {
    (SendErrorKind::InvalidRequest, io::Error::other(cause))
}

pub(super) fn not_connected(error: &(dyn Error + 'static)) -> Cause {
    (SendErrorKind::Connect, describe(error))
}

/// An error with the text of all causes, and the kind that the system has reported.
pub(super) fn describe(error: &(dyn Error + 'static)) -> io::Error {
    let causes = || std::iter::successors(Some(error), |&cause| cause.source());
    let io = causes().find_map(|cause| cause.downcast_ref::<io::Error>());
    let texts: Vec<String> = causes().map(ToString::to_string).collect();
    io::Error::new(
        io.map_or(io::ErrorKind::Other, io::Error::kind),
        texts.join(": "),
    )
}
