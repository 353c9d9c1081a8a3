//! What a response says about the member that sent it.

use hyper::Version;
use hyper::header::HeaderValue;
use hyper::http::response::Parts;
use std::sync::Arc;

/// A rule of the caller that judges a response by its head.
pub(crate) type Rule = Arc<dyn Fn(&Parts) -> Verdict + Send + Sync>;

/// What a response says about the member that sent it, and whether another member should get the request. See
/// [`Client::classify`](crate::tokio::Client::classify).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Verdict {
    /// The member works. The caller gets the response.
    Success,
    /// The request may be at fault, or the member. The caller gets the response. The member is ejected only if it keeps rejecting requests
    /// while other members accept them.
    Rejected,
    /// As `Rejected`, but you know that the member has not run the request, for example because it is full. So another member gets the
    /// request, even if it is not idempotent.
    NotRun,
    /// The member has failed, and is ejected after some failures in a row. Another member gets the request if that is safe.
    Failure,
}

impl Verdict {
    /// The default rule. A status from 500 on is a `Failure`, one from 400 to 499 is `Rejected`, and any other one is a `Success`.
    ///
    /// The code of a gRPC call counts instead of its status. `UNKNOWN`, `DEADLINE_EXCEEDED`,
    /// `INTERNAL`, `UNAVAILABLE` and `DATA_LOSS` are a `Failure`, and the other errors are `Rejected`.
    pub fn of(head: &Parts) -> Self {
        if head.status.is_server_error() {
            return Self::Failure;
        }
        if head.status.is_client_error() {
            return Self::Rejected;
        }
        if head.version != Version::HTTP_2 {
            return Self::Success;
        }
        match head.headers.get("grpc-status").map(HeaderValue::as_bytes) {
            None | Some(b"0") => Self::Success,
            Some(b"2" | b"4" | b"13" | b"14" | b"15") => Self::Failure,
            Some(_) => Self::Rejected,
        }
    }

    /// The verdict of `rule`, or of the default rule.
    pub(crate) fn by(rule: Option<&Rule>, head: &Parts) -> Self {
        match rule {
            Some(rule) => rule(head),
            None => Self::of(head),
        }
    }
}
