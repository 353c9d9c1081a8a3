//! Requests of the program itself, to other members and from them.

#[cfg(feature = "tls")]
use super::Tls;
use super::inbound::server;
use super::inbound::shared_listener::SharedListener;
use super::network::body::BoxError;
use super::outbound::member_body::MemberBody;
use super::outbound::recipient::Recipient;
use super::outbound::response_report::ResponseReport;
use super::outbound::send_error::SendError;
use super::outbound::verdict::Verdict;
use super::{Events, Mesh, protocol_thread};
use crate::load_balancing::choice::Choice;
use http_body_util::Full;
use hyper::body::{Body, Bytes, Incoming};
use hyper::http::response::Parts;
use hyper::{Request, Response, StatusCode};
use std::future::pending;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::Handle as Runtime;
use tokio::time::sleep;
use tower_service::Service;

/// How long members may still call a node that has left: they chose it just before they were notified.
const LATE_REQUESTS: Duration = Duration::from_millis(100);

impl Mesh {
    /// Makes one attempt at a member that was chosen with [`Mesh::choose`], and reports how it went.
    /// Prefer [`Mesh::client`], which also chooses the member, and has a timeout, retries and streamed
    /// bodies.
    ///
    /// Of the URI only path and query are used. The connections are those of the mesh: with TLS if it has a key.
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
        let sender = &self.0.sender;
        let response = sender
            .exchange(&member, request.map(Into::into), None)
            .await;
        let is_full = |(head, _): &(Parts, _)| head.status == StatusCode::TOO_MANY_REQUESTS;
        if member.may_decline() && response.as_ref().is_ok_and(is_full) {
            // Only the first report counts.
            member.declined();
        }
        let recipient = Recipient::from(member);
        let (head, body) = response.inspect_err(|error| recipient.report_error(error.kind()))?;
        let report = ResponseReport::new(recipient, Verdict::of(&head), None, None);
        Ok(sender.response(head, body, report, None))
    }

    /// Serves the mesh and `service` on one port. Requests of other nodes are answered as by [`Mesh::answer`], and `service`
    /// gets the others, for example an `axum::Router`. The client is in their extensions, as a [`Peer`](crate::wire::Peer) and as
    /// a `SocketAddr`. If the mesh has a key, members connect with TLS, and other clients without it. With the feature `http2`, clients can
    /// also speak HTTP/2, as those of gRPC do: `service` can be a `tonic::service::Routes`. A gRPC call ends at its deadline.
    ///
    /// Connections have `TCP_NODELAY`. A new one has 10 s for its first request, and one with HTTP/1.1 is closed after 90 s without a request.
    ///
    /// After [`Mesh::leave`] the port is closed, and the future ends when the last response is finished. A client can delay that for
    /// ever, so wait for it with a timeout. Dropping the future frees the port at once, and closes all connections.
    /// [`Mesh::serve_until_signal`] does all that.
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
        let runtimes = self.0.server_runtimes.clone();
        runtimes.expect_server();
        let mut until_stop = self.0.has_left.subscribe();
        async move {
            runtimes.add_current(async move { while until_stop.changed().await.is_ok() {} });
            // The protocol thread accepts the connections, even while the threads of the program are busy.
            let protocol = protocol_thread::runtime();
            if let Ok(listener) = SharedListener::new(listener, &protocol) {
                // The clone that stays here closes the port when this future is dropped.
                let serving = serve(listener.clone(), Runtime::current());
                protocol_thread::run_on(&protocol, serving).await;
            }
        }
    }
}
