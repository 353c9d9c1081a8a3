//! How a request has ended.

use crate::request::failed_runs::FailedRuns;
use astromesh_core::http::response::Response;
use hyper::header::HeaderValue;
use maia::NodeId;
use std::time::Duration;

/// The outcome of requests that this node ran itself.
pub(crate) const LOCAL: &str = "local";

/// The node at which a request has lost its connection, and how.
#[derive(Clone, Debug)]
pub enum LostNode {
    /// The connection was refused or closed.
    Closed(NodeId),
    /// This node has given the connection up.
    Silent(NodeId),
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
    /// Its failures at model servers, including [the earlier ones](crate::Job::failed_runs).
    pub failed_runs: FailedRuns,
    /// The name of the node that ran it.
    pub(crate) ran_by: Option<HeaderValue>,
    /// The time until the node that ran it began its response.
    pub(crate) waited: Duration,
    /// The name of the outcome in metrics.
    pub(crate) outcome: &'static str,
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
    pub fn rejected(response: Response, outcome: &'static str) -> Self {
        Self {
            response,
            node: None,
            lost: None,
            failed_runs: FailedRuns::default(),
            ran_by: None,
            waited: Duration::ZERO,
            outcome,
        }
    }
}
