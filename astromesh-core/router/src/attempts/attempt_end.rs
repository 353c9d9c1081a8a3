//! How an attempt has ended, and the retry policy: what follows from that.
//!
//! The next node is tried if the last one has run nothing: nothing was sent, or the node says so. If the outcome is unknown, the
//! next node is tried only if the request may run twice, and its `run_ledger` allows it.

use crate::request::rejection::Rejection;
use crate::request::routed::{LostNode, Routed};
use maia::NodeId;
use std::time::Duration;

/// How an attempt has ended.
pub(crate) enum AttemptEnd {
    /// The client gets this response.
    Responded(Routed),
    /// The node has no free slot.
    Declined(NodeId),
    /// This node has run nothing.
    RejectedHere(Box<Rejection>),
    /// Another node has run nothing, and has said so after this time.
    Rejected(NodeId, Box<Rejection>, Duration),
    /// No request was begun: this node lacks the target, the other one is unverified or down, or earlier connections are still opening.
    Skipped(Option<UnreachableNode>),
    /// There was no connection to the node.
    NotSent(UnreachableNode),
    /// The connection is not open yet. It goes on opening while other nodes are tried.
    SlowConnection,
    /// The node got the request, and closed the connection.
    Lost {
        node: NodeId,
        has_moved: bool,
        may_run_twice: bool,
        /// The response if the outcome stays unknown.
        unknown: Routed,
    },
    /// The node got the request, and fell silent while another one is ready. Has the response if the outcome stays unknown.
    Silent(NodeId, Routed),
    /// A part of the body that was sent is no longer there.
    BodyGone,
}

/// A node to which there is no connection.
pub(crate) struct UnreachableNode {
    pub(crate) id: NodeId,
    /// Its name, and why.
    pub(crate) reason: String,
    /// Whether it has another address now, so that it can be chosen again at once.
    pub(crate) has_moved: bool,
}

/// Whether a request gets another attempt.
pub(crate) enum Retry {
    Never,
    /// It adds no load to a node that is in trouble, or the budget has allowed it already.
    Free,
    /// If the retry budget allows it. Has the node whose connection has failed.
    WithinBudget(Option<LostNode>),
}

impl AttemptEnd {
    /// The retry policy.
    pub(crate) fn retry(&self) -> Retry {
        match self {
            Self::Responded(_)
            | Self::BodyGone
            | Self::Lost {
                may_run_twice: false,
                ..
            } => Retry::Never,
            Self::Declined(_) | Self::RejectedHere(_) | Self::Skipped(_) | Self::Silent(..) => {
                Retry::Free
            }
            // A node that lacks the target, or the API for it, has not failed.
            Self::Rejected(_, rejection, _)
                if rejection.is_not_found() || rejection.is_refusal() =>
            {
                Retry::Free
            }
            Self::Rejected(..) | Self::SlowConnection => Retry::WithinBudget(None),
            Self::NotSent(UnreachableNode { id: node, .. }) | Self::Lost { node, .. } => {
                Retry::WithinBudget(Some(LostNode::Closed(node.clone())))
            }
        }
    }

    /// Whether the request has found no connection. Without a retry, it can still wait for those that are opening.
    pub(crate) fn lacks_connection(&self) -> bool {
        matches!(self, Self::NotSent(_) | Self::SlowConnection)
    }
}
