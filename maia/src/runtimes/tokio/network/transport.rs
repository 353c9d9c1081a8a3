//! Requests to other nodes over HTTP/1.1, with a connection pool.

use super::body::{BoxError, read_body};
use super::linger::Linger;
use super::seed_search;
#[cfg(feature = "tls")]
use super::tls::{self, Tls};
use crate::proto::exchange::{Request as Message, Response as Reply};
use crate::runtimes::driver::Transport;
use crate::runtimes::tokio::dns;
use crate::values::address::{Host, Url, may_be_called};
use crate::values::config::Config;
use crate::wire::{Endpoint, codec};
use http_body_util::Full;
use hyper::body::{Body, Bytes, Incoming};
use hyper::header::{CONNECTION, HOST, HeaderValue};
use hyper::http::uri::PathAndQuery;
use hyper::rt::{Read, Write};
use hyper::{Request as HttpRequest, Response};
use hyper_util::client::legacy::connect::{HttpConnector, dns::Name};
use hyper_util::client::legacy::{Client, Error};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use std::collections::BTreeSet;
use std::error::Error as StdError;
use std::fmt::Debug;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Instant;
use tower_service::Service;

/// The longest response that is read.
const RESPONSE_BYTES: usize = 8 * 1_024 * 1_024;

/// The addresses of a host, all together, have this much less time to accept a connection than an exchange has. So the second address
/// is tried as well.
const CONNECT_MARGIN: Duration = Duration::from_millis(100);

/// How long an idle connection is kept. Servers of 0.40 nodes close theirs after 5 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// The same for connections with TLS, which take much longer to open. Servers close theirs after 90 s.
#[cfg(feature = "tls")]
const TLS_IDLE_TIMEOUT: Duration = Duration::from_secs(50);

/// The time between two TCP keepalives on a connection of a program. A machine that has rebooted resets a connection only when a packet
/// arrives on it, and its member never dies if it is back in time with the same id.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// The most that Linux allows, which lasts half an hour. Failure detection decides about a machine that is silent.
const KEEPALIVE_RETRIES: u32 = 127;

#[cfg(feature = "tls")]
type NodeConnector = tls::Connector<HttpConnector<NodeResolver>>;
#[cfg(not(feature = "tls"))]
type NodeConnector = HttpConnector<NodeResolver>;
type NodeClient = Client<NodeConnector, Full<Bytes>>;

/// Sends the requests of a node over HTTP/1.1.
///
/// Peers can put any address into their records. So this transport does not call addresses that [`may_be_called`]
/// forbids, even if a host name resolves to one. With TLS, it also calls members at the other end of a direct cable. Seeds and the
/// node's own host name are configured by the operator and may have any address.
/// Host names are resolved by [`dns::resolve`]. If the name of a seed has several addresses, they are called until another node responds.
/// A request that has timed out goes on for a while, so that a slow link gets a connection.
/// Redirects are not followed, and a response over 8 MiB is an error.
#[derive(Clone, Debug)]
pub struct HttpTransport {
    peers: NodeClient,
    any: NodeClient,
    pub(crate) on_loopback: Arc<AtomicBool>,
    seeds: Arc<RwLock<BTreeSet<Url>>>,
    /// The host name that the node advertises, if it advertises a name.
    own_name: Option<Host>,
    exchange_timeout: Duration,
    #[cfg(feature = "tls")]
    tls: Option<Tls>,
    observer: Option<Arc<dyn Observer>>,
}

/// A finished request to another node, for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Exchanged {
    /// The endpoint that was called.
    pub endpoint: Endpoint,
    /// Bytes of the request's body.
    pub sent: u64,
    /// Bytes of the response's body; 0 if none was read.
    pub received: u64,
    /// Time from the call to the end of the response, or to the failure.
    pub took: Duration,
    /// Whether the other node accepted the request, and its response was valid.
    pub answered: bool,
    /// Whether any node at the address was asked: a seed, or the place of a lost member. Often no node is there.
    pub is_search: bool,
}

/// Receives a report of each finished request to another node. The driver waits for it, so it must not block.
pub trait Observer: Debug + Send + Sync {
    /// Called after each request, also after a failed one.
    fn exchanged(&self, exchanged: &Exchanged);
}

impl HttpTransport {
    /// A transport for a node with these `seeds`. Peers on loopback are called only while `on_loopback` is true: set it if
    /// the node itself is reached on loopback.
    pub fn new(seeds: impl IntoIterator<Item = Url>, on_loopback: Arc<AtomicBool>) -> Self {
        let exchange_timeout = Config::default().exchange_timeout;
        let resolver = NodeResolver(Some(Arc::clone(&on_loopback)));
        Self {
            peers: client(connector(resolver, exchange_timeout), IDLE_TIMEOUT),
            any: client(
                connector(NodeResolver(None), exchange_timeout),
                IDLE_TIMEOUT,
            ),
            on_loopback,
            seeds: Arc::new(RwLock::new(seeds.into_iter().collect())),
            own_name: None,
            exchange_timeout,
            #[cfg(feature = "tls")]
            tls: None,
            observer: None,
        }
    }

    /// The same transport with TLS. It calls only nodes that have one of the keys.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn with_tls(self, tls: &Tls) -> Self {
        let tls = Some(tls.clone());
        Self { tls, ..self }.with_own_connections()
    }

    /// The same transport for a node with this [`Config::exchange_timeout`]. Connections get more time if it is longer than the default.
    #[must_use]
    pub fn with_exchange_timeout(self, timeout: Duration) -> Self {
        // The system sends a lost packet again after a second, so less time is never useful.
        let exchange_timeout = timeout.max(Config::default().exchange_timeout);
        Self {
            exchange_timeout,
            ..self
        }
        .with_own_connections()
    }

    /// The same transport with a connection pool of its own.
    fn with_own_connections(&self) -> Self {
        Self {
            peers: self.new_client(NodeResolver(Some(Arc::clone(&self.on_loopback)))),
            any: self.new_client(NodeResolver(None)),
            ..self.clone()
        }
    }

    fn new_client(&self, resolver: NodeResolver) -> NodeClient {
        let tcp = connector(resolver, self.exchange_timeout);
        client(self.secured(tcp), self.idle_timeout())
    }

    #[cfg(feature = "tls")]
    fn secured(&self, tcp: HttpConnector<NodeResolver>) -> NodeConnector {
        let tls = self.tls.clone();
        NodeConnector { tcp, tls }
    }

    #[cfg(not(feature = "tls"))]
    #[expect(clippy::unused_self, reason = "with TLS, it has the keys")]
    fn secured(&self, tcp: HttpConnector<NodeResolver>) -> NodeConnector {
        tcp
    }

    /// How long a client may keep an idle connection of this transport.
    pub(crate) fn idle_timeout(&self) -> Duration {
        #[cfg(feature = "tls")]
        if self.tls.is_some() {
            return TLS_IDLE_TIMEOUT;
        }
        IDLE_TIMEOUT
    }

    /// Opens a connection for another pool, by the same rules.
    pub(crate) async fn connect(
        &self,
        to: &Url,
    ) -> Result<impl Read + Write + Send + Unpin + use<>, BoxError> {
        self.client_for(to).ok_or(FORBIDDEN)?;
        let mut tcp = connector(self.resolver_for(to), self.exchange_timeout);
        tcp.set_keepalive(Some(KEEPALIVE_INTERVAL));
        tcp.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
        tcp.set_keepalive_retries(Some(KEEPALIVE_RETRIES));
        let stream = self.secured(tcp).call(to.as_str().parse()?).await?;
        Ok(stream)
    }

    /// The same transport for a node that advertises `url`. If its host is a name, peers at this name are called whatever
    /// it resolves to: on many machines, `/etc/hosts` says that the machine's own name is a loopback address, and other
    /// nodes of the machine have this name too.
    #[must_use]
    pub fn advertising(self, url: &Url) -> Self {
        let host = url.host().clone();
        Self {
            own_name: Some(host).filter(|host| matches!(host, Host::Name(_))),
            ..self
        }
    }

    /// The same transport, which reports each request to `observer`.
    #[must_use]
    pub fn observed_by(self, observer: Arc<dyn Observer>) -> Self {
        Self {
            observer: Some(observer),
            ..self
        }
    }

    /// Replaces the seeds, for all clones of this transport.
    pub fn set_seeds(&self, seeds: impl IntoIterator<Item = Url>) {
        let mut held = self.seeds.write().unwrap_or_else(PoisonError::into_inner);
        *held = seeds.into_iter().collect();
    }

    fn is_seed(&self, url: &Url) -> bool {
        let seeds = self.seeds.read().unwrap_or_else(PoisonError::into_inner);
        seeds.contains(url)
    }

    /// Sends a request that is no message of the protocol, such as one for a job. Only path and query of its URI are used.
    pub(crate) async fn request(
        &self,
        to: &Url,
        mut request: HttpRequest<Full<Bytes>>,
    ) -> io::Result<Response<Incoming>> {
        let path = request
            .uri()
            .path_and_query()
            .map_or("/", PathAndQuery::as_str);
        let uri = format!("{to}{path}").parse().map_err(io::Error::other)?;
        *request.uri_mut() = uri;
        call(self.client_for(to), request).await
    }

    /// The connections for a request to `to`; `None` if its address is forbidden.
    fn client_for(&self, to: &Url) -> Option<&NodeClient> {
        if self.is_configured(to) {
            return Some(&self.any);
        }
        // The connector resolves only names, and connects to a literal address as it is.
        let permitted = match to.host() {
            Host::Ip(address) => {
                is_permitted(*address, &self.on_loopback) || self.may_call_by_cable(*address)
            }
            Host::Name(_) => true,
        };
        permitted.then_some(&self.peers)
    }

    fn resolver_for(&self, to: &Url) -> NodeResolver {
        NodeResolver((!self.is_configured(to)).then(|| Arc::clone(&self.on_loopback)))
    }

    /// Whether the operator has given this address, and not a peer.
    fn is_configured(&self, to: &Url) -> bool {
        self.is_seed(to) || self.own_name.as_ref() == Some(to.host())
    }

    #[cfg(feature = "tls")]
    fn may_call_by_cable(&self, address: IpAddr) -> bool {
        let tls = self.tls.as_ref();
        tls.is_some_and(|tls| tls.may_call_by_cable(address))
    }

    #[cfg(not(feature = "tls"))]
    fn may_call_by_cable(&self, _: IpAddr) -> bool {
        false
    }
}

impl Transport for HttpTransport {
    fn send(
        &self,
        to: Url,
        request: Message,
    ) -> impl Future<Output = io::Result<Reply>> + Send + 'static {
        let client = self.client_for(&to).cloned();
        let observer = self.observer.clone();
        let linger = self.exchange_timeout;
        let resolver = is_for_any_node(&request).then(|| self.resolver_for(&to));
        let request = Arc::new(request);
        async move {
            let is_search = request.is_search();
            let start = Instant::now();
            let mut http = request.to_http(&to).map(Full::from);
            if is_for_any_node(&request) {
                // Behind a load balancer, the next connection may lead to another node.
                let close = HeaderValue::from_static("close");
                http.headers_mut().insert(CONNECTION, close);
            }
            let sent = http.body().size_hint().lower();
            let endpoint = codec::endpoint(&request.message);
            let response = Linger::new(linger, async move {
                match (to.host(), resolver) {
                    (Host::Name(name), Some(resolver)) => {
                        let addresses = resolver
                            .resolve(name)
                            .await
                            .map_err(|error| io::Error::other(format!("dns error: {error}")))?;
                        let call_at = |address| {
                            let http = at_address(http.clone(), &to, address);
                            exchange(client.clone(), Arc::clone(&request), http)
                        };
                        seed_search::search(&request.from.id, addresses, call_at).await
                    }
                    _ => exchange(client, request, http).await,
                }
            });
            let (outcome, received) = match response.await {
                Ok((reply, received)) => (Ok(reply), received),
                Err(error) => (Err(error), 0),
            };
            if let Some(observer) = observer {
                observer.exchanged(&Exchanged {
                    endpoint,
                    sent,
                    received,
                    took: start.elapsed(),
                    answered: outcome.as_ref().is_ok_and(|reply| reply.0.is_ok()),
                    is_search,
                });
            }
            outcome
        }
    }
}

fn is_for_any_node(request: &Message) -> bool {
    request.from.recipient.is_none()
}

/// Directs a request for `to` at one address of its host. A proxy there still learns the name.
fn at_address<B>(mut request: HttpRequest<B>, to: &Url, address: IpAddr) -> HttpRequest<B> {
    let host = request
        .uri()
        .authority()
        .map(|it| HeaderValue::from_str(it.as_str()));
    if let Some(Ok(host)) = host {
        request.headers_mut().insert(HOST, host);
    }
    let uri = format!("{}{}", to.on_host(address), request.uri().path());
    *request.uri_mut() = uri.parse().expect("a URL with a path is a URI");
    request
}

/// Sends `http`, which is the encoded `request`, and reads the response.
async fn exchange(
    client: Option<NodeClient>,
    request: Arc<Message>,
    http: HttpRequest<Full<Bytes>>,
) -> seed_search::Outcome {
    let (head, body) = call(client.as_ref(), http).await?.into_parts();
    let body = read_body(body, RESPONSE_BYTES).await;
    let body = body.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    let received = body.len() as u64;
    Ok((
        request.read_response(&Response::from_parts(head, body)),
        received,
    ))
}

/// Sends `request`, unless the address is forbidden, for which there is no client.
async fn call(
    client: Option<&NodeClient>,
    request: HttpRequest<Full<Bytes>>,
) -> io::Result<Response<Incoming>> {
    let client = client.ok_or_else(|| io::Error::other(FORBIDDEN))?;
    let response = client.request(request).await;
    response.map_err(|error| failure(&error))
}

fn connector(resolver: NodeResolver, exchange_timeout: Duration) -> HttpConnector<NodeResolver> {
    let mut connector = HttpConnector::new_with_resolver(resolver);
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(exchange_timeout - CONNECT_MARGIN));
    connector
}

fn client(connector: impl Into<NodeConnector>, idle_timeout: Duration) -> NodeClient {
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(idle_timeout)
        .build(connector.into())
}

fn failure(error: &Error) -> io::Error {
    let causes = || std::iter::successors(error.source(), |&cause| cause.source());
    let io = causes().find_map(|cause| cause.downcast_ref::<io::Error>());
    let mut http = causes().filter_map(|cause| cause.downcast_ref::<hyper::Error>());
    let kind = match io.map(kind_for_node) {
        _ if http.any(hyper::Error::is_parse) => io::ErrorKind::InvalidData,
        Some(kind) if error.is_connect() => kind,
        _ => io::ErrorKind::Other,
    };
    let causes: Vec<String> = causes().map(ToString::to_string).collect();
    io::Error::new(kind, causes.join(": "))
}

/// To a node, `PermissionDenied` means another key. The system reports it if a local firewall or a route forbids the connection.
fn kind_for_node(error: &io::Error) -> io::ErrorKind {
    match error.kind() {
        io::ErrorKind::PermissionDenied if error.raw_os_error().is_some() => io::ErrorKind::Other,
        kind => kind,
    }
}

const FORBIDDEN: &str =
    "nodes may not be called at its address (loopback, link-local, multicast or unspecified)";

fn is_permitted(address: IpAddr, on_loopback: &AtomicBool) -> bool {
    may_be_called(address, on_loopback.load(Ordering::Relaxed))
}

/// Resolves host names with the system's resolver. With a flag (`on_loopback`) it leaves out forbidden addresses.
#[derive(Clone, Debug)]
struct NodeResolver(Option<Arc<AtomicBool>>);

impl NodeResolver {
    async fn resolve(&self, name: &str) -> Result<Vec<IpAddr>, BoxError> {
        let mut found = dns::resolve(name).await?;
        if let Some(on_loopback) = &self.0 {
            found.retain(|address| is_permitted(*address, on_loopback));
        }
        if found.is_empty() {
            return Err(FORBIDDEN.into());
        }
        Ok(found)
    }
}

impl Service<Name> for NodeResolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let resolver = self.clone();
        Box::pin(async move {
            let found = resolver.resolve(name.as_str()).await?.into_iter();
            let found: Vec<SocketAddr> = found.map(|ip| SocketAddr::new(ip, 0)).collect();
            Ok(found.into_iter())
        })
    }
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn a_connection_that_the_system_forbids_is_no_sign_of_another_key() {
        const EPERM: i32 = 1;
        const EACCES: i32 = 13;
        for code in [EPERM, EACCES] {
            let forbidden = io::Error::from_raw_os_error(code);
            assert_eq!(kind_for_node(&forbidden), io::ErrorKind::Other);
        }
        let other_key = io::Error::new(io::ErrorKind::PermissionDenied, "it has another key");
        assert_eq!(kind_for_node(&other_key), io::ErrorKind::PermissionDenied);
    }
}
