//! The body of a response from another member.

use super::breaker::Breaker;
use super::member_end::{MemberEnd, MemberWatch};
use super::recipient::Recipient;
use crate::view::Member;
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// The body of a response from another member. The request counts as in flight until this is dropped.
///
/// If the member is marked dead before the body is complete, the body ends with an error.
pub struct MemberBody {
    body: Incoming,
    recipient: Recipient,
    /// Finds the end of the member, and breaks the connection then.
    watch: Option<(Arc<MemberWatch>, Breaker)>,
    /// Made when the body first has to wait. Most bodies arrive with their head.
    end: Option<MemberEnd>,
}

impl MemberBody {
    pub(super) fn new(
        body: Incoming,
        recipient: Recipient,
        watch: Option<(Arc<MemberWatch>, Breaker)>,
    ) -> Self {
        Self {
            body,
            recipient,
            watch,
            end: None,
        }
    }

    /// The member that sends it.
    pub fn member(&self) -> &Member {
        self.recipient.member()
    }

    fn break_if_member_has_ended(&mut self, context: &mut Context<'_>) {
        let Some((watch, breaker)) = &self.watch else {
            return;
        };
        let id = self.recipient.member().id();
        let end = self.end.get_or_insert_with(|| watch.end_of(id));
        if end.as_mut().poll(context).is_ready() {
            breaker.break_connection();
            self.watch = None;
        }
    }
}

impl Body for MemberBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(context);
        if frame.is_pending() {
            self.break_if_member_has_ended(context);
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl fmt::Debug for MemberBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut body = f.debug_struct("MemberBody");
        body.field("member", self.member()).finish_non_exhaustive()
    }
}
