//! Sends one request of the program to one member. The connections are apart from those of the protocol, and run on the runtime of the
//! program.

use super::breaker::member_has_ended;
use super::connection_pool::{ConnectionPool, Loan};
use super::member_body::MemberBody;
use super::member_end::MemberWatch;
use super::response_report::ResponseReport;
use super::send_error::{Cause, SendError, SendErrorKind};
use crate::runtimes::tokio::grpc::DeadlineBody;
use crate::runtimes::tokio::network::transport::HttpTransport;
use crate::runtimes::tokio::replay_body::AttemptBody;
use crate::values::id::NodeId;
use crate::values::view::Member;
use hyper::body::Incoming;
use hyper::http::response::Parts;
use hyper::{Request, Response};
use std::future::pending;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// A request follows the member list only after this time. Most requests are shorter, and need no more than one timer.
const WATCH_AFTER: Duration = Duration::from_secs(1);

/// Longer timeouts could overflow the clock.
const LONGEST_TIMEOUT: Duration = Duration::from_secs(30 * 365 * 24 * 60 * 60);

/// What the clients of a mesh share.
#[derive(Debug)]
pub(crate) struct Sender {
    pool: ConnectionPool,
    /// `None` if the members are not those of a node.
    watch: Option<Arc<MemberWatch>>,
}

/// The end of a timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Deadline {
    pub(crate) at: Instant,
    timeout: Duration,
}

/// The body of a response, and its use of the connection.
pub(crate) type RawBody = (Incoming, Loan);

impl Sender {
    /// Connects as `transport` does.
    pub(crate) fn new(transport: HttpTransport, watch: Option<MemberWatch>) -> Self {
        Self {
            pool: ConnectionPool::new(transport),
            watch: watch.map(Arc::new),
        }
    }

    /// Sends `request`, and waits for the head of the response until `deadline`, or until the member has ended.
    pub(crate) async fn exchange(
        &self,
        member: &Member,
        request: Request<AttemptBody>,
        deadline: Option<Deadline>,
    ) -> Result<(Parts, RawBody), SendError> {
        let is_sent = AtomicBool::new(false);
        // Otherwise `select!` would copy this large future twice.
        let sending = pin!(self.pool.send(member.url(), request, &is_sent));
        let (kind, cause) = tokio::select! {
            biased;
            response = sending => match response {
                Ok((response, loan)) => {
                    let (head, body) = response.into_parts();
                    return Ok((head, (body, loan)));
                }
                Err(cause) => cause,
            },
            cause = self.interruption(member.id(), deadline) => cause,
        };
        let error = SendError::new(member, kind, cause);
        if is_sent.load(Ordering::Relaxed) {
            return Err(error);
        }
        Err(error.unsent())
    }

    /// The response for the caller. It keeps `report` until its body is dropped. The body of a gRPC call
    /// ends at `call_deadline`.
    pub(crate) fn response(
        &self,
        head: Parts,
        (body, loan): RawBody,
        report: ResponseReport,
        call_deadline: Option<Instant>,
    ) -> Response<MemberBody> {
        let body = DeadlineBody::new(body, call_deadline);
        let watch = self.watch.clone();
        Response::from_parts(head, MemberBody::new(body, loan, report, watch))
    }

    /// Waits until a request to the member `id` is to be given up.
    async fn interruption(&self, id: &NodeId, deadline: Option<Deadline>) -> Cause {
        let watch_from = Instant::now() + WATCH_AFTER;
        sleep_until(deadline.map_or(watch_from, |it| it.at.min(watch_from))).await;
        let timed_out = async {
            let Some(deadline) = deadline else {
                return pending().await;
            };
            Box::pin(sleep_until(deadline.at)).await;
            deadline.error()
        };
        let ended = async {
            match &self.watch {
                Some(watch) => watch.end_of(id).await,
                None => pending().await,
            }
        };
        tokio::select! {
            cause = timed_out => (SendErrorKind::Timeout, cause),
            () = ended => (SendErrorKind::MemberEnded, member_has_ended()),
        }
    }
}

impl Deadline {
    pub(crate) fn after(timeout: Duration) -> Self {
        let at = Instant::now() + timeout.min(LONGEST_TIMEOUT);
        Self { at, timeout }
    }

    pub(crate) fn error(self) -> io::Error {
        let reason = format!("the timeout of {:?} has passed", self.timeout);
        io::Error::new(io::ErrorKind::TimedOut, reason)
    }
}
