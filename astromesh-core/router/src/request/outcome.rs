//! How an attempt at a request ended. Health, the log, the metrics, the span and `X-Astromesh-Explain` all get it from here.

use astromesh_core::api::AttemptOutcome;
use astromesh_core::text::excerpt;
use hyper::StatusCode;
use std::fmt;

/// How an attempt at one node ended. The outcome of an answer is known only when its body has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The whole answer has arrived.
    Success,
    /// The node had no free slot, and the request waits for one. The next attempt is no retry.
    Declined,
    /// The node ran nothing, because it is full, or lacks what the request needs.
    Rejected {
        /// The status of its response.
        status: StatusCode,
        /// What the node says, on one line. It may be empty.
        reason: String,
    },
    /// The node ran nothing, because it is stopping, or its servers are down or fail.
    Unavailable {
        /// The status of its response.
        status: StatusCode,
        /// What the node says, on one line. It may be empty.
        reason: String,
    },
    /// The agent or the model answered with this 4xx status. The request may be at fault, or the replica.
    Refused(StatusCode),
    /// The agent or the model answered with this 5xx status.
    ServerError(StatusCode),
    /// A stream began with the status 200, and its last event is an error.
    ErrorEvent,
    /// The answer began, and broke off for this reason.
    BrokeOff(String),
    /// The node got the request, and closed the connection without a response.
    ConnectionLost,
    /// The node got the request, and answered no health check since. Another node takes the request over.
    Silent,
    /// The request or its response did not arrive in time, as the text says.
    Timeout(&'static str),
    /// There was no connection, for this reason.
    NotSent(String),
    /// The connection was not open yet when the request went on to another node.
    SlowConnection,
    /// The body of the request exceeded its limit.
    RequestTooLong,
    /// The body of the request ended early.
    RequestBrokeOff,
    /// The client left before the end of the answer.
    Abandoned,
}

impl Outcome {
    /// The [names](Self::name) of the outcomes after which the next node may get the request.
    pub(crate) const RETRY_CAUSES: [&str; 6] = [
        "rejected",
        "unavailable",
        "broken",
        "timeout",
        "not_sent",
        "slow_connection",
    ];

    /// The name in metrics, spans and explanations.
    pub fn name(&self) -> &'static str {
        self.kind().as_str()
    }

    /// The outcome without its details, as records have it.
    pub fn kind(&self) -> &'static AttemptOutcome {
        match self {
            Self::Success => &AttemptOutcome::Success,
            Self::Declined => &AttemptOutcome::Declined,
            Self::Rejected { .. } => &AttemptOutcome::Rejected,
            Self::Unavailable { .. } => &AttemptOutcome::Unavailable,
            Self::Refused(_) => &AttemptOutcome::Refused,
            Self::ServerError(_) => &AttemptOutcome::ServerError,
            Self::ErrorEvent => &AttemptOutcome::ErrorEvent,
            Self::BrokeOff(_) => &AttemptOutcome::BrokeOff,
            Self::ConnectionLost | Self::Silent => &AttemptOutcome::Broken,
            Self::Timeout(_) => &AttemptOutcome::Timeout,
            Self::NotSent(_) => &AttemptOutcome::NotSent,
            Self::SlowConnection => &AttemptOutcome::SlowConnection,
            Self::RequestTooLong => &AttemptOutcome::RequestTooLong,
            Self::RequestBrokeOff => &AttemptOutcome::RequestBrokeOff,
            Self::Abandoned => &AttemptOutcome::Abandoned,
        }
    }

    /// Whether the node, its agent or its model has failed. Other outcomes are caused by the client or the load, or may be.
    pub fn is_failure(&self) -> bool {
        matches!(
            self,
            Self::Unavailable { .. }
                | Self::ServerError(_)
                | Self::ErrorEvent
                | Self::BrokeOff(_)
                | Self::ConnectionLost
                | Self::Silent
                | Self::Timeout(_)
                | Self::NotSent(_)
        )
    }

    /// The outcome of a request that a node has run, if the status says it already. `None` if it depends on the body.
    pub(crate) fn of_status(status: StatusCode) -> Option<Self> {
        if status.is_server_error() {
            Some(Self::ServerError(status))
        } else {
            status.is_client_error().then_some(Self::Refused(status))
        }
    }
}

/// One line that follows the name of the node.
impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Success => f.write_str("it answered"),
            Self::Declined => f.write_str("it had no free slot"),
            Self::Rejected { status, reason } | Self::Unavailable { status, reason } => {
                let separator = if reason.is_empty() { "" } else { ": " };
                write!(f, "HTTP {status}{separator}{reason}")
            }
            Self::Refused(status) | Self::ServerError(status) => write!(f, "HTTP {status}"),
            Self::ErrorEvent => f.write_str("its stream ended with an error"),
            Self::BrokeOff(reason) | Self::NotSent(reason) => f.write_str(&excerpt(reason)),
            Self::ConnectionLost => f.write_str("it closed the connection during a request"),
            Self::Silent => f.write_str("it no longer responds"),
            Self::Timeout(reason) => f.write_str(reason),
            Self::SlowConnection => f.write_str("no connection yet"),
            Self::RequestTooLong => f.write_str("the request is too long"),
            Self::RequestBrokeOff => f.write_str("the body of the request ended early"),
            Self::Abandoned => f.write_str("the client has left"),
        }
    }
}
