//! An HTTP client that balances requests over the members of a mesh.

mod attempts;
mod policy;

pub use policy::{AffinityKey, ClientName, Idempotent};

use super::member_body::MemberBody;
use super::send_error::SendError;
use super::sender::Sender;
use super::verdict::Verdict;
use crate::load_balancing::balancer::Balancer;
use crate::load_balancing::selector::{Selector, WaitingList};
use crate::runtimes::tokio::Mesh;
use crate::runtimes::tokio::clock::SystemClock;
use crate::runtimes::tokio::network::body::BoxError;
use crate::runtimes::tokio::network::transport::HttpTransport;
use crate::runtimes::tokio::replay_body::ReplayBody;
use crate::values::id::NodeId;
use attempts::Outcome;
use hyper::body::{Body, Bytes};
use hyper::http::response::Parts;
use hyper::{Request, Response};
use policy::{Policy, Target};
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::{Context, Poll};
use std::time::Duration;
use tower_service::Service;

/// An HTTP client that chooses a member for each request, with a timeout and retries. Made by [`Mesh::client`]. Clones are cheap, and
/// each can have its own settings.
/// ```
/// use http::Request;
/// use http_body_util::BodyExt;
/// use std::time::Duration;
///
/// async fn price(mesh: &maia::Mesh) -> Result<hyper::body::Bytes, Box<dyn std::error::Error>> {
///     let prices = mesh.client("prices").timeout(Duration::from_secs(1)).retries(2);
///     let response = prices.send(Request::get("/prices/tea").body(String::new())?).await?;
///     Ok(response.into_body().collect().await?.to_bytes())
/// }
/// ```
///
/// It is a `tower::Service` for requests with any body, and is always ready. Bodies stream in both directions. A request with the version
/// HTTP/2 is sent so, which needs the feature `http2`. Those of tonic have that version: `LimiterClient::new(mesh.client("limit"))`.
/// The [guide](crate::guide#grpc) describes their deadlines and codes.
///
/// # Retries
///
/// A retry goes at once to a member that has not had the request.
///
/// | outcome of an attempt | retried |
/// | --- | --- |
/// | The member did not get the request, for example because it refused the connection. | always, until the timeout |
/// | The response has the verdict [`NotRun`](Verdict::NotRun), or the queue of a [limited service](Mesh::limit) is full. | yes |
/// | The connection broke, the member died, or the [timeout of the attempt](Self::attempt_timeout) has passed. | if the request may run twice |
/// | The response has the verdict [`Failure`](Verdict::Failure), by default for a status from 500 on. | if the request may run twice |
/// | The response has another verdict, or breaks off after its head. | no |
///
/// A request may run twice if its method is GET, HEAD, OPTIONS or TRACE, or if you say so with [`Client::idempotent`] or [`Idempotent`].
/// Retries of a request that a member has got end with the [timeout](Self::timeout), their [number](Self::retries), and the [`RetryBudget`](crate::tokio::RetryBudget), which all
/// clients of a mesh share. The caller then gets the response or the error of the last attempt that may have reached a member.
#[derive(Clone, Debug)]
#[must_use = "a client does nothing until it sends a request"]
pub struct Client(Arc<Policy>);

/// The future of [`Client::send`]. Dropping it cancels the request.
#[must_use = "the request is sent when this is awaited"]
pub struct ResponseFuture(Pin<Box<dyn Future<Output = Outcome> + Send>>);

impl Mesh {
    /// A client for the members that offer `service`, among which may be this one. It uses the selector of the mesh, and TLS if the mesh has
    /// a key. All clients of a mesh share their connections, so it is cheap to make one.
    ///
    /// A client does not keep the node running. Once the last clone of the `Mesh` has been dropped
    /// without leaving, each request fails with [`NoMember`](crate::tokio::SendErrorKind::NoMember).
    pub fn client(&self, service: &str) -> Client {
        let (sender, budget) = (Arc::clone(&self.0.sender), Arc::clone(&self.0.retry_budget));
        let policy = Policy::new(
            sender,
            budget,
            self.0.waiting.clone(),
            self.balancer(),
            service,
        );
        Client(Arc::new(policy))
    }
}

impl Client {
    /// A client without a mesh, for the members of `balancer` that offer `service`: a fixed list of servers, or the fakes of a test. It has
    /// its own connections and retry budget, and uses no TLS.
    pub fn new(balancer: Balancer, service: &str) -> Self {
        let may_call_loopback = Arc::new(AtomicBool::new(true));
        let sender = Sender::new(HttpTransport::new([], may_call_loopback), None);
        let waiting = WaitingList::new(SystemClock::start());
        let policy = Policy::new(Arc::new(sender), Arc::default(), waiting, balancer, service);
        Self(Arc::new(policy))
    }

    /// Sends a request, and returns the response with any status. Of its URI only path and query are used. The extensions [`AffinityKey`]
    /// and [`Idempotent`] change how it is sent. [`MemberBody::member`] says which member has responded.
    ///
    /// # Errors
    /// If there is no response. [`SendError::may_have_run`] says whether a member may have run the request nevertheless.
    pub fn send<B>(&self, request: Request<B>) -> ResponseFuture
    where
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        let (head, body) = request.into_parts();
        let body = ReplayBody::new(body, self.0.replay_bytes);
        ResponseFuture(Box::pin(attempts::send(Arc::clone(&self.0), head, body)))
    }

    /// Sets the time until the head of the response, for all attempts together. Defaults to 30 s. `Duration::MAX` turns it off.
    ///
    /// The body of the response may take any time, so that a stream can stay open. It ends with an error if its member is marked dead.
    ///
    /// The deadline of a gRPC call replaces the default, and also limits the body. If you set both,
    /// the head has the shorter time.
    pub fn timeout(self, timeout: Duration) -> Self {
        self.with(|policy| policy.timeout = Some(timeout))
    }

    /// Sets the time until the head of the response at one member. Defaults to none, so a member that hangs uses up the whole
    /// [timeout](Self::timeout). With a shorter time, the next member gets a request that may run twice, and any
    /// request whose connection has not opened.
    pub fn attempt_timeout(self, timeout: Duration) -> Self {
        self.with(|policy| policy.attempt_timeout = Some(timeout))
    }

    /// Sets how many further members may get a request after the first. Defaults to 2. A member that
    /// did not get the request does not count.
    pub fn retries(self, retries: u32) -> Self {
        self.with(|policy| policy.retries = retries)
    }

    /// Says that each request of this client may run twice, so that it is also retried if a member may have run it. [`Idempotent`] says
    /// that of one request.
    pub fn idempotent(self) -> Self {
        self.with(|policy| policy.is_idempotent = true)
    }

    /// Lets a request that finds no free slot wait at this member, and sends it to the member that has
    /// one first. Without this, it may queue behind a long request while another member is idle. The
    /// members must serve a [limited service](Mesh::limit); others get their requests at once.
    /// ```
    /// use maia::{Client, Mesh};
    /// use std::time::Duration;
    ///
    /// fn renderers(mesh: &Mesh) -> Client {
    ///     mesh.client("render").late_binding().timeout(Duration::from_secs(120))
    /// }
    /// ```
    ///
    /// The wait counts against the [timeout](Self::timeout), but uses up no retry. Requests get their
    /// slots in the order of their age, and those with different [`ClientName`]s take turns. A request
    /// with an [`AffinityKey`] waits at the member for its key.
    pub fn late_binding(self) -> Self {
        self.with(|policy| policy.binds_late = true)
    }

    /// Sets how much of a request's body is kept in memory for a retry. Defaults to 1 MiB. A longer body is sent all the same, but is not
    /// retried once more than this has been read.
    pub fn replay_limit(self, bytes: usize) -> Self {
        self.with(|policy| policy.replay_bytes = bytes)
    }

    /// Sets the rule that judges a response by its head. Defaults to [`Verdict::of`]. For a cache, 404 is a miss and no fault:
    /// ```
    /// use http::StatusCode;
    /// use maia::tokio::{Client, Mesh, Verdict};
    ///
    /// fn cache(mesh: &Mesh) -> Client {
    ///     mesh.client("cache").classify(|head| match head.status {
    ///         StatusCode::NOT_FOUND => Verdict::Success,
    ///         _ => Verdict::of(head),
    ///     })
    /// }
    /// ```
    ///
    /// A `Success` counts when the body has ended: a body that breaks off is a failure. If a gRPC
    /// call has an error in its trailers, the rule is called again, with the trailers as headers.
    pub fn classify(self, rule: impl Fn(&Parts) -> Verdict + Send + Sync + 'static) -> Self {
        self.with(|policy| policy.classify = Some(Arc::new(rule)))
    }

    /// Replaces the rule that chooses a member, for this client only.
    pub fn selector(self, selector: impl Selector) -> Self {
        self.with(|policy| policy.balancer = policy.balancer.clone().with_selector(selector))
    }

    /// A client with the same settings that sends each request to the member `id`, without a retry. The member must be alive or suspect. It
    /// may be ejected or draining, and need not offer the service.
    pub fn to_member(&self, id: &NodeId) -> Self {
        let target = Target::Member(id.clone());
        self.clone().with(|policy| policy.target = target)
    }

    /// As [`Client::to_member`], for the member that is the [leader](crate::View::leader) when a request is sent.
    ///
    /// That is the opinion of this node, and may be outdated. If only the leader may run the request, its handler must check the
    /// [lease](crate::View::lease).
    pub fn to_leader(&self) -> Self {
        self.clone().with(|policy| policy.target = Target::Leader)
    }

    fn with(mut self, change: impl FnOnce(&mut Policy)) -> Self {
        change(Arc::make_mut(&mut self.0));
        self
    }
}

impl<B> Service<Request<B>> for Client
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response<MemberBody>;
    type Error = SendError;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), SendError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> ResponseFuture {
        self.send(request)
    }
}

impl Future for ResponseFuture {
    type Output = Result<Response<MemberBody>, SendError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.as_mut().poll(context)
    }
}

impl fmt::Debug for ResponseFuture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ResponseFuture").finish_non_exhaustive()
    }
}
