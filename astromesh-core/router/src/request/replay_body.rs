//! A request that can be sent more than once.

use astromesh_core::http::Body;
use hyper::Request;
use hyper::body::Body as _;
use hyper::http::request::Parts;
use maia::tokio::replay_body::ReplayBody;

/// A request for several attempts.
pub(crate) struct ReplayRequest {
    pub(crate) head: Parts,
    body: ReplayBody,
    /// The length of the body, if the request names it.
    pub(crate) length: Option<u64>,
    /// Whether that is over the limit.
    pub(crate) is_announced_too_long: bool,
}

/// The limits of a body.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplayLimits {
    /// A longer body fails.
    pub(crate) bytes: usize,
    /// A longer body can be sent only once.
    pub(crate) replay_bytes: usize,
}

impl ReplayRequest {
    pub(crate) fn new(request: Request<Body>, limits: ReplayLimits) -> Self {
        let (head, body) = request.into_parts();
        let size = body.size_hint();
        Self {
            head,
            body: ReplayBody::limited(body, limits.replay_bytes, limits.bytes),
            length: size.exact(),
            is_announced_too_long: size.lower() > limits.bytes as u64,
        }
    }

    /// Returns the body from its beginning, or `None` if it has failed or a part that was sent is no longer there. Earlier attempts can
    /// read no more.
    pub(crate) fn start(&self) -> Option<Body> {
        self.body.start().map(Body::new)
    }

    /// Whether [`start`](Self::start) would return the body.
    pub(crate) fn can_start(&self) -> bool {
        self.body.can_start()
    }

    /// Returns whether the body turned out to be longer than allowed.
    pub(crate) fn is_too_long(&self) -> bool {
        self.body.is_too_long()
    }
}
