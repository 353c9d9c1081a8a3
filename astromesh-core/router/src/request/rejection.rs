//! Why a node has run nothing. It stays a value while other nodes are tried, and becomes a response only if the client gets it.

use crate::request::outcome::Outcome;
use astromesh_core::api::{NODE_HEADER, PROVIDER_HEADER, ROUTED_TO_HEADER, SERVER_ERROR_HEADER};
use astromesh_core::http::response::{Response, retry_after};
use astromesh_core::http::{Body, full, peeked_body};
use astromesh_core::text::excerpt;
use hyper::body::Body as _;
use hyper::{HeaderMap, StatusCode};
use serde_json::Value;
use std::time::Duration;

/// The longest body of a rejection that is read for its reason.
const MAX_REASON_BYTES: u64 = 4 * 1_024;

/// Why this node has not run a request.
#[derive(Debug)]
pub enum NotRun {
    /// The request may not wait here, and no slot is free.
    Declined,
    /// This node cannot run it.
    Rejected(Box<Rejection>),
}

/// The error that a client gets unless another node runs its request.
#[derive(Debug)]
pub struct Rejection {
    /// Its status.
    pub status: StatusCode,
    /// Its header fields, which say whether a model server is the source.
    pub headers: HeaderMap,
    /// Its message. It may be empty if there is a body.
    reason: String,
    /// What a model server or another node has sent. Without one, the response has the reason in the format of the client's API.
    body: Option<Body>,
    retry_after: Option<Duration>,
}

impl From<Rejection> for NotRun {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(Box::new(rejection))
    }
}

impl Rejection {
    /// An error of this node. With the status 404, the client gets the [target's own response](crate::ErrorResponses::not_found).
    pub fn new(status: StatusCode, reason: String) -> Self {
        Self {
            status,
            headers: HeaderMap::new(),
            reason,
            body: None,
            retry_after: None,
        }
    }

    /// Tells the client when it may try again.
    #[must_use]
    pub fn with_retry_after(mut self, wait: Duration) -> Self {
        self.retry_after = Some(wait);
        self
    }

    /// The client gets what a server has sent.
    #[must_use]
    pub fn with_content(mut self, headers: HeaderMap, body: Body) -> Self {
        (self.headers, self.body) = (headers, Some(body));
        self
    }

    /// Reads the response of another node, or the one about an agent's server. A retry does not wait for a body that has not arrived yet.
    pub async fn read(response: Response) -> Self {
        let (head, mut body) = response.into_parts();
        let mut reason = String::new();
        if let Some(length) = body
            .size_hint()
            .exact()
            .filter(|length| *length <= MAX_REASON_BYTES)
        {
            body = match peeked_body::take_if_buffered(body, length).await {
                Ok(bytes) => {
                    reason = message(&bytes);
                    full(bytes)
                }
                Err(body) => body,
            };
        }
        Self::new(head.status, reason).with_content(head.headers, body)
    }

    /// Whether the node or its model servers refuse the request, which another node may run.
    pub(crate) fn is_refusal(&self) -> bool {
        is_refusal(self.status, &self.headers)
    }

    /// See [`is_server_error`].
    pub(crate) fn is_server_error(&self) -> bool {
        has_server_error(self.status, &self.headers)
    }

    /// Whether the node lacks the target.
    pub(crate) fn is_not_found(&self) -> bool {
        self.status == StatusCode::NOT_FOUND
    }

    /// Whether it comes from another node than the one that was meant, and not from a model server.
    pub(crate) fn is_misdirected(&self) -> bool {
        self.status == StatusCode::MISDIRECTED_REQUEST && !self.is_refusal()
    }

    /// The outcome of the attempt.
    pub(crate) fn outcome(&self) -> Outcome {
        let (status, reason) = (self.status, excerpt(&self.reason));
        // Some model servers refuse with 500.
        if self.is_refusal() {
            Outcome::Rejected { status, reason }
        } else if status.is_success() {
            let reason = "its model server has not finished the answer".to_owned();
            Outcome::Unavailable { status, reason }
        } else if status.is_server_error() {
            Outcome::Unavailable { status, reason }
        } else if status == StatusCode::REQUEST_TIMEOUT {
            Outcome::Timeout("large requests do not arrive there: check the MTU of its network")
        } else {
            Outcome::Rejected { status, reason }
        }
    }

    /// The response for the client. `error` makes one in the format of its API.
    pub(crate) fn into_response(
        self,
        error: impl FnOnce(StatusCode, String) -> Response,
    ) -> Response {
        let mut response = match self.body {
            Some(body) => Response::new(body),
            None => error(self.status, self.reason),
        };
        *response.status_mut() = self.status;
        response.headers_mut().extend(self.headers);
        if let Some(wait) = self.retry_after {
            retry_after(&mut response, wait);
        }
        response
    }
}

/// The message of an error in the format of a run or of a model API.
fn message(body: &[u8]) -> String {
    let error: Value = serde_json::from_slice(body).unwrap_or_default();
    let messages = [
        &error["detail"],
        &error["error"]["message"],
        &error["error"],
    ];
    let message = messages.into_iter().find_map(Value::as_str);
    message.unwrap_or_default().to_owned()
}

fn is_refusal(status: StatusCode, headers: &HeaderMap) -> bool {
    match status.as_u16() {
        400 | 413 | 422 => true,
        ..400 | 404 | 408 | 429 | 503 => false,
        _ => headers.contains_key(PROVIDER_HEADER) && !has_server_error(status, headers),
    }
}

fn has_server_error(status: StatusCode, headers: &HeaderMap) -> bool {
    (status == StatusCode::INTERNAL_SERVER_ERROR || status.is_success())
        && headers.contains_key(SERVER_ERROR_HEADER)
}

/// Whether this is the 500 or the incomplete answer of a model server, which the client gets unless another server does better.
pub fn is_server_error(response: &Response) -> bool {
    has_server_error(response.status(), response.headers())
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
        status => {
            (is_refusal(status, response.headers()) || is_server_error(response))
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
