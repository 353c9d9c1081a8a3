//! Why a request of the program got no response.

use crate::address::Url;
use crate::id::Name;
use crate::view::Member;
use std::{fmt, io};

/// A request that got no response from a member.
#[derive(Debug)]
pub struct SendError {
    /// `None` if no member was found.
    member: Option<(Name, Url)>,
    kind: SendErrorKind,
    cause: io::Error,
}

/// Why a request got no response, and whether the member may have run it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum SendErrorKind {
    /// The connection was refused, could not be made, or took no further request. The member did not get the request, so another member
    /// can safely run it.
    Connect,
    /// The member was marked dead, or has left and did not finish in time. It may have run the request.
    MemberEnded,
    /// The connection broke, the response was not HTTP, or the cause is not known. The member may have run the request.
    NoResponse,
    /// The [timeout](super::Client::timeout) of a client has passed. The member may have run the request, or may still be running it.
    Timeout,
    /// No member offers the service, or the addressed member is not in the mesh. The request was not sent.
    NoMember,
    /// The request cannot be sent, for example because it needs HTTP/2 and the feature `http2` is off.
    InvalidRequest,
    /// The body of the request has ended with an error. The member may have read its beginning.
    RequestBody,
}

/// Why there is no response from a member.
pub(super) type Cause = (SendErrorKind, io::Error);

impl SendError {
    pub(super) fn new(member: &Member, kind: SendErrorKind, cause: io::Error) -> Self {
        Self {
            member: Some((member.name().clone(), member.url().clone())),
            kind,
            cause,
        }
    }

    pub(super) fn without_member(kind: SendErrorKind, cause: io::Error) -> Self {
        Self {
            member: None,
            kind,
            cause,
        }
    }

    /// The cause, for a decision about a retry.
    pub fn kind(&self) -> SendErrorKind {
        self.kind
    }

    /// Whether a member may have run the request. If not, it is safe to send it again, whatever it does.
    pub fn may_have_run(&self) -> bool {
        let is_unsent = matches!(
            self.kind,
            SendErrorKind::Connect | SendErrorKind::InvalidRequest
        );
        self.member.is_some() && !is_unsent
    }
}

impl fmt::Display for SendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = &self.cause;
        match &self.member {
            Some((name, url)) => write!(f, "no response from {name} at {url}: {cause}"),
            None => write!(f, "the request was not sent: {cause}"),
        }
    }
}

impl std::error::Error for SendError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.cause)
    }
}
