//! Requests of the program itself, to other members and from them.

#[cfg(feature = "tls")]
use super::Tls;
use super::body::BoxError;
use super::breaker::{Breaker, member_has_ended};
use super::{Events, Mesh, protocol_thread, server};
use crate::address::Url;
use crate::choice::Choice;
use crate::id::{Name, NodeId};
use crate::view::{Member, Status};
use http_body_util::Full;
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use hyper::{Request, Response};
use std::fmt;
use std::future::pending;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::Handle as Runtime;
use tokio::time::sleep;
use tower_service::Service;

/// How long members may still call a node that has left: they chose it just before they were notified.
const LATE_REQUESTS: Duration = Duration::from_millis(100);

/// The body of a response from another member. The request counts as in flight until this is dropped.
///
/// If the member is marked dead before the body is complete, the body ends with an error.
pub struct MemberBody {
    body: Incoming,
    member: Choice,
    /// The end of the member, and the connection that is broken then.
    end: Option<(MemberEnd, Breaker)>,
}

type MemberEnd = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

/// A request that got no response from a member.
#[derive(Debug)]
pub struct SendError {
    member: Name,
    url: Url,
    kind: SendErrorKind,
    cause: io::Error,
}

/// Why a request got no response, and whether the member may have run it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum SendErrorKind {
    /// The connection was refused or could not be made. The request was not sent, so another member can safely run it.
    Connect,
    /// The member was marked dead, or has left and did not finish in time. It may have run the request.
    MemberEnded,
    /// The connection broke, the response was not HTTP, or the cause is not known. The member may have run the request.
    NoResponse,
}

impl Mesh {
    /// Sends `request` to a member that was chosen with [`Mesh::choose`], and reports how it went. Of its URI only path and query
    /// are used. The connections are those of the mesh: with TLS if it has a key.
    ///
    /// A response with a status of 500 or more counts as a failure of the member, and is returned like any other. If the member
    /// [may decline](Choice::may_decline) the request, 429 counts as that.
    ///
    /// The request has no timeout, but it ends when the member does, even if a frozen process keeps the connection open. That is when the
    /// member is marked dead. A member that has left has `dead_timeout` and `forget_after` (90 s) to finish its responses.
    ///
    /// # Errors
    /// If there is no response. [`SendError::kind`] says whether the member may have run the request nevertheless.
    pub async fn send(
        &self,
        member: Choice,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<MemberBody>, SendError> {
        let mut end: MemberEnd = Box::pin(self.end_of(member.id().clone()));
        let response = tokio::select! {
            biased;
            response = self.0.client.request(member.url(), request) => {
                response.map_err(|cause| (SendErrorKind::of_transport(&cause), cause))
            }
            () = &mut end => Err((SendErrorKind::MemberEnded, member_has_ended())),
        };
        match response {
            Ok(response) => {
                let status = response.status();
                if status.is_server_error() {
                    member.failed();
                } else if status == http::StatusCode::TOO_MANY_REQUESTS && member.may_decline() {
                    member.declined();
                } else if status.is_client_error() {
                    member.rejected();
                } else {
                    member.answered();
                }
                let breaker = response.extensions().get::<Breaker>().cloned();
                let end = breaker.map(|breaker| (end, breaker));
                Ok(response.map(|body| MemberBody { body, member, end }))
            }
            Err((kind, cause)) => {
                member.unreachable();
                Err(SendError {
                    member: member.name().clone(),
                    url: member.url().clone(),
                    kind,
                    cause,
                })
            }
        }
    }

    /// Waits until no more is to be expected from the member `id`.
    fn end_of(&self, id: NodeId) -> impl Future<Output = ()> + Send + Sync + use<> {
        let (node, mut views) = (self.0.node.clone(), self.0.views.clone());
        let time_to_finish = self.0.config.dead_timeout + self.0.config.forget_after;
        async move {
            loop {
                let view = node.view();
                let status = view.member(&id).map(|member| member.status);
                if status == Some(Status::Dead) {
                    return;
                }
                // If either side has left, this node does not learn of a failure.
                if status.is_none() || view.left || views.changed().await.is_err() {
                    return sleep(time_to_finish).await;
                }
            }
        }
    }

    /// Serves the mesh and `service` on one port. Requests of other nodes are answered as by [`Mesh::answer`], and `service`
    /// gets the others, for example an `axum::Router`. The client is in their extensions, as a [`Peer`](crate::wire::Peer). If
    /// the mesh has a key, members connect with TLS, and other clients without it. With the feature `http2`, clients can also speak
    /// HTTP/2, as those of gRPC do: `service` can be a `tonic::service::Routes`.
    ///
    /// After [`Mesh::leave`] the port is closed, and the future ends when the last response is finished. A client can delay that for
    /// ever, so wait for it with a timeout. Dropping the future closes all connections.
    pub fn serve_with<S, B>(
        &self,
        listener: TcpListener,
        service: S,
    ) -> impl Future<Output = ()> + Send + 'static + use<S, B>
    where
        S: Service<Request<Incoming>, Response = Response<B>> + Clone + Send + 'static,
        S::Error: Into<BoxError>,
        S::Future: Send,
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        self.serve_on(listener, service, usize::MAX, true)
    }

    /// Serves the mesh and `service` until the node stops, or until it has left if `ends_after_leaving`.
    pub(super) fn serve_on<S, B>(
        &self,
        listener: TcpListener,
        service: S,
        most_connections: usize,
        ends_after_leaving: bool,
    ) -> impl Future<Output = ()> + Send + 'static + use<S, B>
    where
        S: Service<Request<Incoming>, Response = Response<B>> + Clone + Send + 'static,
        S::Error: Into<BoxError>,
        S::Future: Send,
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        let mut events = Events::new(self.0.new_events.resubscribe());
        let mut has_left = self.0.has_left.subscribe();
        let mesh = (self.0.node.clone(), self.0.jobs.clone());
        #[cfg(feature = "tls")]
        let tls = self.0.tls.clone();
        let serve = async move |listener, program: Runtime| {
            // The protocol thread accepts the connections, even while the threads of the program are busy.
            let Ok(listener) = TcpListener::from_std(listener) else {
                return;
            };
            let service = (service, program);
            let stopped = async { while events.next().await.is_some() {} };
            let left = async {
                let left = has_left.wait_for(|left| *left && ends_after_leaving);
                if left.await.is_err() {
                    pending::<()>().await;
                }
                sleep(LATE_REQUESTS).await;
            };
            let stop = async {
                tokio::select! {
                    () = stopped => {}
                    () = left => {}
                }
            };
            #[cfg(feature = "tls")]
            if let Some(tls) = tls {
                let accept = async |tls: Tls, stream| {
                    let connection = tls.accept(stream).await?;
                    let is_verified = connection.is_verified();
                    Ok((connection, is_verified))
                };
                let accept = move |stream| accept(tls.clone(), stream);
                return server::serve(mesh, listener, accept, service, most_connections, stop)
                    .await;
            }
            let accept = async |stream| Ok((stream, false));
            server::serve(mesh, listener, accept, service, most_connections, stop).await;
        };
        async move {
            if let Ok(listener) = listener.into_std() {
                let serving = serve(listener, Runtime::current());
                protocol_thread::run_on(&protocol_thread::runtime(), serving).await;
            }
        }
    }
}

impl MemberBody {
    /// The member that sends it.
    pub fn member(&self) -> &Member {
        &self.member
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
            let has_ended = |(end, _): &mut (MemberEnd, _)| end.as_mut().poll(context).is_ready();
            if let Some((_, breaker)) = self.end.take_if(has_ended) {
                breaker.break_connection();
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
        body.field("member", &self.member).finish_non_exhaustive()
    }
}

impl SendError {
    /// The cause, for a decision about a retry.
    pub fn kind(&self) -> SendErrorKind {
        self.kind
    }
}

impl SendErrorKind {
    /// The transport keeps the kind of an error only if it occurred while connecting.
    fn of_transport(cause: &io::Error) -> Self {
        match cause.kind() {
            io::ErrorKind::Other | io::ErrorKind::InvalidData => Self::NoResponse,
            _ => Self::Connect,
        }
    }
}

impl fmt::Display for SendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            member, url, cause, ..
        } = self;
        write!(f, "no response from {member} at {url}: {cause}")
    }
}

impl std::error::Error for SendError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.cause)
    }
}
