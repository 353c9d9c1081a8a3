//! The body of a response from another member.

use super::connection_pool::Loan;
use super::member_end::{MemberEnd, MemberWatch};
use super::response_report::ResponseReport;
use crate::runtimes::tokio::grpc::DeadlineBody;
use crate::values::view::Member;
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// The body of a response from another member. The request counts as in flight until this is dropped.
///
/// If the member is marked dead before the body is complete, the body ends with an error. It does so too
/// within 15 s if the member's machine has rebooted and is back at the same address. A body that breaks off counts as a
/// failure of the member.
pub struct MemberBody {
    body: DeadlineBody<Incoming>,
    connection: Loan,
    report: ResponseReport,
    /// Finds the end of the member, at which the connection is broken.
    watch: Option<Arc<MemberWatch>>,
    /// Made when the body first has to wait. Most bodies arrive with their head.
    end: Option<MemberEnd>,
}

impl MemberBody {
    pub(super) fn new(
        body: DeadlineBody<Incoming>,
        connection: Loan,
        report: ResponseReport,
        watch: Option<Arc<MemberWatch>>,
    ) -> Self {
        if body.is_end_stream() {
            report.ended();
        }
        Self {
            body,
            connection,
            report,
            watch,
            end: None,
        }
    }

    /// The member that sends it.
    pub fn member(&self) -> &Member {
        self.report.member()
    }

    fn break_if_member_has_ended(&mut self, context: &mut Context<'_>) {
        let Some(watch) = &self.watch else {
            return;
        };
        let id = self.report.member().id();
        let end = self.end.get_or_insert_with(|| watch.end_of(id));
        if end.as_mut().poll(context).is_ready() {
            self.connection.breaker.break_connection();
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
        match &frame {
            Poll::Pending => self.break_if_member_has_ended(context),
            // The caller has chosen the deadline, so it is no failure of the member.
            Poll::Ready(_) if self.body.has_expired() => self.report.ended(),
            Poll::Ready(None) => self.report.ended(),
            Poll::Ready(Some(Err(_))) => self.report.broke(),
            Poll::Ready(Some(Ok(frame))) => {
                if let Some(trailers) = frame.trailers_ref() {
                    self.report.ended_with(trailers);
                }
            }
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
