//! How a request has ended.

use astromesh_core::http::response::Response;
use hyper::header::HeaderValue;
use maia::NodeId;
use std::time::Duration;

/// The node at which a request has lost its connection, and how.
#[derive(Clone, Debug)]
pub enum LostNode {
    /// The connection was refused or closed.
    Closed(NodeId),
    /// This node has given the connection up.
    Silent(NodeId),
}

/// Which node has run a request, or why none has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteOutcome {
    /// This node has run it.
    Local,
    /// Another node has responded.
    Forwarded,
    /// The connection to its node broke, so nobody knows whether it has run.
    Broken,
    /// It may not wait, and this node has no free slot.
    Declined,
    /// It was forwarded too often.
    Loop,
    /// No node has its agent or model.
    NotFound,
    /// All slots and queues are full.
    Overloaded,
    /// It cannot be run as it is written.
    Refused,
    /// Its body exceeds the limit.
    TooLong,
    /// No node can run it now.
    Unavailable,
}

impl RouteOutcome {
    /// The name in metrics and in the status.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Forwarded => "forwarded",
            Self::Broken => "broken",
            Self::Declined => "declined",
            Self::Loop => "loop",
            Self::NotFound => "not_found",
            Self::Overloaded => "overloaded",
            Self::Refused => "refused",
            Self::TooLong => "too_long",
            Self::Unavailable => "unavailable",
        }
    }
}

/// How a request ended.
#[derive(Debug)]
pub struct Routed {
    /// For the client.
    pub response: Response,
    /// The node that ran it. `None`: none did, and the status says why.
    pub node: Option<NodeId>,
    /// The node that had the request, if the connection broke before its response.
    pub lost: Option<LostNode>,
    /// The name of the node that ran it.
    pub(crate) ran_by: Option<HeaderValue>,
    /// The time until the node that ran it began its response.
    pub(crate) waited: Duration,
    pub(crate) outcome: RouteOutcome,
}

impl Routed {
    /// The node whose answer the client gets.
    pub fn answered_by(&self) -> Option<&NodeId> {
        let node = self.node.as_ref();
        node.filter(|_| self.response.status().is_success())
    }

    /// Whether nobody could run the request now.
    pub fn is_missing(&self) -> bool {
        self.node.is_none() && matches!(self.response.status().as_u16(), 404 | 503)
    }

    /// No node ran the request.
    pub fn rejected(response: Response, outcome: RouteOutcome) -> Self {
        Self {
            response,
            node: None,
            lost: None,
            ran_by: None,
            waited: Duration::ZERO,
            outcome,
        }
    }
}
