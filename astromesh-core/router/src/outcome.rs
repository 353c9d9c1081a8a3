//! How an attempt at a request ended. Health, the log, the metrics, the span and `X-Astromesh-Explain` all get it from here.

use astromesh_core::api::{NODE_HEADER, PROVIDER_HEADER, ROUTED_TO_HEADER, SERVER_ERROR_HEADER};
use astromesh_core::http::response::Response;
use astromesh_core::http::{full, peeked_body};
use astromesh_core::text::excerpt;
use hyper::StatusCode;
use hyper::body::Body as _;
use serde_json::Value;
use std::fmt;
use std::mem::take;

/// The longest body of a rejection that is read for its reason.
const MAX_REASON_BYTES: u64 = 4 * 1_024;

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
        match self {
            Self::Success => "success",
            Self::Declined => "declined",
            Self::Rejected { .. } => "rejected",
            Self::Unavailable { .. } => "unavailable",
            Self::Refused(_) => "refused",
            Self::ServerError(_) => "server_error",
            Self::ErrorEvent => "error_event",
            Self::BrokeOff(_) => "broke_off",
            Self::ConnectionLost | Self::Silent => "broken",
            Self::Timeout(_) => "timeout",
            Self::NotSent(_) => "not_sent",
            Self::SlowConnection => "slow_connection",
            Self::RequestTooLong => "request_too_long",
            Self::RequestBrokeOff => "request_broke_off",
            Self::Abandoned => "abandoned",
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

    /// The outcome of a request for which a node [ran nothing](ran_nothing).
    pub(crate) async fn of_rejection(response: &mut Response) -> Self {
        let (status, reason) = (response.status(), reason(response).await);
        // Some model servers refuse with 500.
        if is_refusal(response) {
            Self::Rejected { status, reason }
        } else if status.is_success() {
            let reason = "its model server has not finished the answer".to_owned();
            Self::Unavailable { status, reason }
        } else if status.is_server_error() {
            Self::Unavailable { status, reason }
        } else if status == StatusCode::REQUEST_TIMEOUT {
            Self::Timeout("large requests do not arrive there: check the MTU of its network")
        } else {
            Self::Rejected { status, reason }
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

/// The message of an error in the format of a run or of a model API. A retry does not wait for a body that has not arrived yet.
async fn reason(response: &mut Response) -> String {
    let length = response.body().size_hint().exact();
    let Some(length) = length.filter(|length| *length <= MAX_REASON_BYTES) else {
        return String::new();
    };
    let body = match peeked_body::take_if_buffered(take(response.body_mut()), length).await {
        Ok(body) => body,
        Err(body) => {
            *response.body_mut() = body;
            return String::new();
        }
    };
    let error: Value = serde_json::from_slice(&body).unwrap_or_default();
    *response.body_mut() = full(body);
    let messages = [
        &error["detail"],
        &error["error"]["message"],
        &error["error"],
    ];
    let message = messages.into_iter().find_map(Value::as_str);
    excerpt(message.unwrap_or_default())
}

/// Whether a node or its model servers refuse the request, which another node may run.
pub(crate) fn is_refusal(response: &Response) -> bool {
    match response.status().as_u16() {
        400 | 413 | 422 => true,
        ..400 | 404 | 408 | 429 | 503 => false,
        _ => response.headers().contains_key(PROVIDER_HEADER) && !is_server_error(response),
    }
}

/// Whether this is the 500 or the incomplete answer of a model server, which the client gets unless another server does better.
pub fn is_server_error(response: &Response) -> bool {
    (response.status() == StatusCode::INTERNAL_SERVER_ERROR || response.status().is_success())
        && response.headers().contains_key(SERVER_ERROR_HEADER)
}

/// Whether the node that responded ran nothing: it does not have the target, or is full or leaving. Our nodes name the node
/// that ran the request, if one did. The response of another server is only clear if there is nothing at the path.
pub(crate) fn ran_nothing(response: &Response) -> bool {
    let has = |name| response.headers().contains_key(name);
    match response.status() {
        StatusCode::NOT_FOUND => !has(ROUTED_TO_HEADER),
        // Another node now has the address.
        StatusCode::MISDIRECTED_REQUEST => !has(ROUTED_TO_HEADER),
        StatusCode::REQUEST_TIMEOUT
        | StatusCode::SERVICE_UNAVAILABLE
        | StatusCode::TOO_MANY_REQUESTS => has(NODE_HEADER) && !has(ROUTED_TO_HEADER),
        _ => {
            (is_refusal(response) || is_server_error(response))
                && has(NODE_HEADER)
                && !has(ROUTED_TO_HEADER)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use astromesh_core::http::response::{error_response, header_text};

    #[test]
    fn a_node_says_whether_it_ran_anything() {
        for (status, is_ours, has_run, expected) in [
            (404, false, false, true),
            (404, true, false, true),
            (404, true, true, false),
            (503, true, false, true),
            (503, true, true, false),
            (503, false, false, false),
            (429, true, false, true),
            (429, true, true, false),
            (429, false, false, false),
            (400, true, false, true),
            (400, true, true, false),
            (400, false, false, false),
            (413, true, false, true),
            (413, true, true, false),
            (408, true, false, true),
            (408, true, true, false),
            (421, false, false, true),
            (421, true, true, false),
            (500, true, false, false),
            (200, true, true, false),
        ] {
            let status = StatusCode::from_u16(status).expect("a status");
            let mut response = error_response(status, "for a reason");
            let headers = response.headers_mut();
            if is_ours {
                headers.insert(NODE_HEADER, header_text("bob"));
            }
            if has_run {
                headers.insert(ROUTED_TO_HEADER, header_text("bob"));
            }
            assert_eq!(
                ran_nothing(&response),
                expected,
                "{status} {is_ours} {has_run}"
            );
        }
    }
}
