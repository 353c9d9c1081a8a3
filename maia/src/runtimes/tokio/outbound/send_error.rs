//! Why a request of the program got no response.

use crate::values::address::Url;
use crate::values::id::Name;
use crate::values::view::Member;
use std::{fmt, io};

/// A request that got no response from a member.
#[derive(Debug)]
pub struct SendError {
    /// `None` if no member was found.
    member: Option<(Name, Url)>,
    kind: SendErrorKind,
    pub(crate) cause: io::Error,
    may_have_run: bool,
}

/// Why a request got no response, and whether the member may have run it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum SendErrorKind {
    /// The connection was refused, did not open in time, or took no further request. The member did not get the request, so another member
    /// can safely run it.
    Connect,
    /// The member was marked dead, or has left and did not finish in time. It may have run the request.
    MemberEnded,
    /// The connection broke, the response was not HTTP, or the cause is not known. The member may have run the request.
    NoResponse,
    /// The [timeout](crate::tokio::Client::timeout) of a client has passed. The member may have run the request, or may still be running it.
    Timeout,
    /// No member offers the service, the addressed member is not in the mesh, or the node of the client
    /// has stopped. The request was not sent.
    NoMember,
    /// The request cannot be sent, for example because it needs HTTP/2 and the feature `http2` is off.
    InvalidRequest,
    /// The body of the request has ended with an error. The member may have read its beginning.
    RequestBody,
}

/// Why there is no response from a member.
pub(crate) type Cause = (SendErrorKind, io::Error);

impl SendError {
    pub(crate) fn new(member: &Member, kind: SendErrorKind, cause: io::Error) -> Self {
        let is_unsent = matches!(kind, SendErrorKind::Connect | SendErrorKind::InvalidRequest);
        Self {
            member: Some((member.name().clone(), member.url().clone())),
            kind,
            cause,
            may_have_run: !is_unsent,
        }
    }

    pub(crate) fn without_member(kind: SendErrorKind, cause: io::Error) -> Self {
        Self {
            member: None,
            kind,
            cause,
            may_have_run: false,
        }
    }

    /// The same error for a request of which nothing was written.
    pub(crate) fn unsent(mut self) -> Self {
        self.may_have_run = false;
        self
    }

    /// The same error for a member that has not opened the connection in the time that it had.
    pub(crate) fn not_connected(mut self) -> Self {
        self.kind = SendErrorKind::Connect;
        self
    }

    /// The name of the member that has not responded. `None` if no member was chosen.
    pub fn member_name(&self) -> Option<&Name> {
        self.member.as_ref().map(|(name, _)| name)
    }

    /// The address of that member.
    pub fn member_url(&self) -> Option<&Url> {
        self.member.as_ref().map(|(_, url)| url)
    }

    /// The cause, for a decision about a retry.
    pub fn kind(&self) -> SendErrorKind {
        self.kind
    }

    /// Whether a member may have run the request. If not, it is safe to send it again, whatever it does.
    pub fn may_have_run(&self) -> bool {
        self.may_have_run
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
