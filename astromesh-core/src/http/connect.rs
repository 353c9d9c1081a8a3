//! Opens connections to permitted servers. A host name is resolved once, and only checked addresses are used, so a second
//! DNS answer cannot lead elsewhere.

use super::body::{BoxError, causes, chain};
use crate::http::allowed_hosts::AllowList;
use crate::http::tls;
use hyper::Uri;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder, MaybeHttpsStream};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use maia::tokio::{Connector as NodeConnector, Tls, dns};
use maia::{Host, Url, may_be_called};
use rustls::ClientConfig;
use std::error::Error;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{io, vec};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tower_service::Service;

/// The interval of TCP keepalive probes. Firewalls drop idle connections without notice, and the probes detect this.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// How long sent data and keepalive probes may stay unacknowledged before the system closes the connection.
pub const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns how many keepalive probes may stay unanswered for this time. Linux has an option for the time itself
/// (`TCP_USER_TIMEOUT`). Other systems, such as macOS, close the connection after so many probes.
pub fn keepalive_probes(timeout: Duration) -> u32 {
    /// The most that Linux accepts.
    const MAX_PROBES: u64 = 127;
    // The first probe is sent after one interval.
    let probes = (timeout.as_secs() / KEEPALIVE_INTERVAL.as_secs()).saturating_sub(1);
    u32::try_from(probes.clamp(1, MAX_PROBES)).expect("it has a limit")
}

/// The servers that a pool may connect to.
#[derive(Clone, Debug)]
pub enum Reach {
    /// All. For URLs from the operator's settings.
    Anywhere,
    /// Only addresses that gossip may name ([`may_be_called`]), also if a host name resolves to others.
    Peers {
        /// Whether this node advertises a loopback address, and so may call others there. It can change at runtime.
        on_loopback: Arc<AtomicBool>,
        /// The URL that this node advertises. If its host is a name, nodes at this name may be called whatever it resolves
        /// to: for the machine itself it is often a loopback address.
        own: Url,
        /// The keys of the mesh, without which no node on a direct cable is called.
        key: Option<Tls>,
    },
    /// Only the servers on a list of the operator.
    Listed(Arc<AllowList>),
}

/// Why there is no connection. Nothing was sent.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// Nothing listens on the port.
    #[error("cannot connect to {server}: connection refused")]
    Refused {
        /// The server.
        server: String,
    },
    /// The timeout has passed.
    #[error("cannot connect to {server}: no connection within {after:?}")]
    TimedOut {
        /// The server.
        server: String,
        /// The timeout.
        after: Duration,
    },
    /// The server, or each of its addresses, may not be called: see [`Reach`].
    #[error("cannot connect to {server}: {reason}")]
    Forbidden {
        /// The server.
        server: String,
        /// Why not.
        reason: String,
    },
    /// The host name could not be resolved.
    #[error("cannot resolve the host of {server}")]
    Unresolved {
        /// The server.
        server: String,
        /// The error of the resolver.
        source: io::Error,
    },
    /// Another network error, such as no route to the host.
    #[error("cannot connect to {server}")]
    Unreachable {
        /// The server.
        server: String,
        /// The error of the system.
        source: io::Error,
    },
}

impl ConnectError {
    /// Returns the reason without the URL.
    pub fn reason(&self) -> String {
        match self {
            Self::Refused { .. } => "connection refused".to_owned(),
            Self::TimedOut { after, .. } => format!("no connection within {after:?}"),
            Self::Forbidden { reason, .. } => reason.clone(),
            Self::Unresolved { source, .. } | Self::Unreachable { source, .. } => {
                source.to_string()
            }
        }
    }

    /// Whether a server answers that does not prove that it has a key of this client.
    pub fn is_unverified(&self) -> bool {
        // An error of the system has a number and no text of its own.
        matches!(self, Self::Unreachable { source, .. }
            if source.kind() == io::ErrorKind::PermissionDenied && source.raw_os_error().is_none())
    }

    /// Whether a server answers by HTTPS with a certificate that this client does not accept.
    pub fn is_untrusted(&self) -> bool {
        self.certificate_error().is_some()
    }

    /// Whether that certificate is self-signed, or from an authority that this client does not know.
    pub fn has_unknown_authority(&self) -> bool {
        self.certificate_error()
            .is_some_and(tls::is_unknown_authority)
    }

    fn certificate_error(&self) -> Option<&rustls::Error> {
        match self {
            Self::Unreachable { source, .. } => tls::certificate_error(source),
            _ => None,
        }
    }

    /// Whether this side has stopped waiting for the handshake, or the server may have: it closes the connection then.
    pub fn may_be_timeout(&self) -> bool {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        match self {
            Self::TimedOut { .. } => true,
            Self::Unreachable { source, .. } => {
                self.is_unverified()
                    || matches!(source.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
            }
            _ => false,
        }
    }

    /// Whether this machine has run out of ports, file descriptors or memory. The server may be healthy.
    pub fn is_shortage(&self) -> bool {
        /// `ENFILE` and `EMFILE`: too many open files in the system or in this process.
        const NO_FILES: [i32; 2] = [23, 24];
        let Self::Unreachable { source, .. } = self else {
            return false;
        };
        let kinds = [io::ErrorKind::AddrNotAvailable, io::ErrorKind::OutOfMemory];
        let number = source.raw_os_error();
        kinds.contains(&source.kind()) || number.is_some_and(|number| NO_FILES.contains(&number))
    }
}

impl Reach {
    /// Whether `url` may be called. If its host is a name, check also the addresses that it resolves to.
    pub(super) fn permits(&self, url: &Url) -> bool {
        match (self, url.host()) {
            (Self::Listed(list), _) => list.permits(url),
            (_, Host::Ip(address)) => {
                self.permits_address(*address) || self.may_call_by_cable(*address)
            }
            _ => true,
        }
    }

    fn permits_address(&self, address: IpAddr) -> bool {
        match self {
            Self::Anywhere => true,
            Self::Peers { on_loopback, .. } => {
                may_be_called(address, on_loopback.load(Ordering::Relaxed))
            }
            Self::Listed(list) => list.permits_address(address),
        }
    }

    fn may_call_by_cable(&self, address: IpAddr) -> bool {
        matches!(self, Self::Peers { key: Some(key), .. } if key.may_call_by_cable(address))
    }

    fn is_own_name(&self, name: &Name) -> bool {
        let Self::Peers { own, .. } = self else {
            return false;
        };
        matches!(own.host(), Host::Name(own) if **own == *name.as_str())
    }
}

/// Resolves names, and returns only addresses that may be called.
#[derive(Clone, Debug)]
pub(super) struct PermittedResolver(Reach);

/// A name resolves only to addresses that may not be called. Contains one of them.
#[derive(Debug, thiserror::Error)]
#[error("{0} may not be called")]
struct ForbiddenAddress(IpAddr);

/// A name cannot be resolved.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct LookupError(io::Error);

impl PermittedResolver {
    async fn resolve(self, name: Name) -> Result<vec::IntoIter<SocketAddr>, BoxError> {
        let found: io::Result<Vec<SocketAddr>> = match self.0 {
            // A member that the protocol reaches must also get requests, however slow the name servers are.
            Reach::Peers { .. } => {
                let found = dns::resolve(name.as_str()).await;
                found.map(|ips| ips.into_iter().map(|ip| (ip, 0).into()).collect())
            }
            _ => lookup_host((name.as_str(), 0)).await.map(Iterator::collect),
        };
        let found = found.map_err(LookupError)?.into_iter();
        let (permitted, forbidden): (Vec<_>, Vec<_>) =
            found.partition(|at| self.0.permits_address(at.ip()) || self.0.is_own_name(&name));
        match forbidden.first() {
            Some(address) if permitted.is_empty() => Err(ForbiddenAddress(address.ip()).into()),
            _ => Ok(permitted.into_iter()),
        }
    }
}

impl Service<Name> for PermittedResolver {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        Box::pin(self.clone().resolve(name))
    }
}

type Inner = HttpsConnector<NodeConnector<HttpConnector<PermittedResolver>>>;

/// An open connection.
pub(super) type HttpConnection = <Inner as Service<Uri>>::Response;

/// The TCP connection below another one.
pub(super) fn tcp(connection: &HttpConnection) -> &TcpStream {
    match connection {
        MaybeHttpsStream::Http(plain) => plain.inner().tcp(),
        MaybeHttpsStream::Https(tls) => tls.inner().get_ref().0.inner().inner().tcp(),
    }
}

/// Opens connections. One timeout covers name resolution, TCP and TLS.
#[derive(Clone, Debug)]
pub(super) struct ServerConnector {
    inner: Arc<Inner>,
    timeout: Duration,
}

impl ServerConnector {
    pub(super) fn new(
        reach: Reach,
        timeout: Duration,
        https: ClientConfig,
        key: Option<Tls>,
    ) -> Self {
        let mut tcp = HttpConnector::new_with_resolver(PermittedResolver(reach));
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_keepalive(Some(KEEPALIVE_INTERVAL));
        tcp.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
        tcp.set_keepalive_retries(Some(keepalive_probes(ACKNOWLEDGEMENT_TIMEOUT)));
        #[cfg(target_os = "linux")]
        tcp.set_tcp_user_timeout(Some(ACKNOWLEDGEMENT_TIMEOUT));
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(https)
            .https_or_http()
            .enable_http1()
            .wrap_connector(NodeConnector { tcp, tls: key });
        Self {
            inner: Arc::new(connector),
            timeout,
        }
    }
}

impl Service<Uri> for ServerConnector {
    type Response = HttpConnection;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<HttpConnection, BoxError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting = HttpsConnector::clone(&self.inner).call(uri);
        let limit = self.timeout;
        Box::pin(async move {
            let connected = timeout(limit, connecting).await;
            connected.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
        })
    }
}

impl ConnectError {
    /// Converts the error of a [`ServerConnector`] with the timeout `after`.
    pub(super) fn new(server: String, after: Duration, error: &(dyn Error + 'static)) -> Self {
        if let Some(ForbiddenAddress(ip)) = causes(error).find_map(|cause| cause.downcast_ref()) {
            let reason = format!("its address may not be called ({ip})");
            return Self::Forbidden { server, reason };
        }
        if let Some(LookupError(source)) = causes(error).find_map(|cause| cause.downcast_ref()) {
            let source = copy(source);
            return Self::Unresolved { server, source };
        }
        match causes(error).find_map(|cause| cause.downcast_ref::<io::Error>()) {
            Some(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                Self::Refused { server }
            }
            Some(error) if error.kind() == io::ErrorKind::TimedOut => {
                Self::TimedOut { server, after }
            }
            Some(error) => Self::Unreachable {
                server,
                source: copy(error),
            },
            None => Self::Unreachable {
                server,
                source: io::Error::other(chain(error)),
            },
        }
    }

    pub(super) fn forbidden(server: String) -> Self {
        let reason = "its address may not be called".to_owned();
        Self::Forbidden { server, reason }
    }
}

fn copy(error: &io::Error) -> io::Error {
    if let Some(cause) = tls::certificate_error(error) {
        return io::Error::new(error.kind(), cause.clone());
    }
    match error.raw_os_error() {
        Some(number) => io::Error::from_raw_os_error(number),
        None => io::Error::new(error.kind(), error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{HttpError, Pool, PoolSettings, empty};
    use super::*;
    use hyper::Request;
    use maia::key::Key;
    use socket2::SockRef;
    use tokio::net::TcpListener;

    fn peers(on_loopback: bool) -> Reach {
        Reach::Peers {
            on_loopback: Arc::new(AtomicBool::new(on_loopback)),
            own: Url::new("http://10.0.0.1:8000").expect("a URL"),
            key: Some(Tls::new(&Key::generate().into())),
        }
    }

    async fn connect_error(url: &str, reach: &Reach) -> ConnectError {
        let pool = Pool::new(PoolSettings {
            connect_timeout: Duration::from_secs(5),
            ..PoolSettings::new(reach.clone())
        });
        let url = Url::new(url).expect(url);
        match pool.send(&url, Request::new(empty())).await {
            Err(HttpError::NotSent(cause)) => cause,
            other => panic!("{url}: {other:?}"),
        }
    }

    #[test]
    fn a_shortage_of_this_machine_says_nothing_about_the_server() {
        let server = || "http://10.0.0.1:1".to_owned();
        let unreachable = |source| ConnectError::Unreachable {
            server: server(),
            source,
        };
        for (number, is_shortage) in [(12, true), (23, true), (24, true), (99, true), (113, false)]
        {
            let error = unreachable(io::Error::from_raw_os_error(number));
            assert_eq!(error.is_shortage(), is_shortage, "{number}: {error:?}");
        }
        assert!(!ConnectError::Refused { server: server() }.is_shortage());
    }

    #[tokio::test]
    async fn forbidden_addresses_cannot_be_called_by_name_either() {
        for url in [
            "http://127.0.0.1:1",
            "http://localhost:1",
            "http://169.254.169.254:80",
            "http://0.0.0.0:80",
            "http://[::ffff:127.0.0.1]:1",
        ] {
            let error = connect_error(url, &peers(false)).await;
            let is_forbidden = matches!(error, ConnectError::Forbidden { .. });
            assert!(is_forbidden, "{url}: {error}");
        }
    }

    #[tokio::test]
    async fn nodes_on_loopback_may_call_each_other() {
        for reach in [peers(true), Reach::Anywhere] {
            let error = connect_error("http://127.0.0.1:1", &reach).await;
            assert!(matches!(error, ConnectError::Refused { .. }), "{error}");
        }
    }

    #[tokio::test]
    async fn other_nodes_at_the_own_host_name_may_be_on_loopback() {
        let reach = Reach::Peers {
            on_loopback: Arc::default(),
            own: Url::new("http://localhost:8000").expect("a URL"),
            key: None,
        };
        let error = connect_error("http://localhost:1", &reach).await;
        assert!(matches!(error, ConnectError::Refused { .. }), "{error}");
        let error = connect_error("http://127.0.0.1:1", &reach).await;
        assert!(matches!(error, ConnectError::Forbidden { .. }), "{error}");
    }

    #[tokio::test]
    async fn an_unknown_host_is_named() {
        let error = connect_error("http://unknown.invalid:80", &Reach::Anywhere).await;
        assert!(
            matches!(error, ConnectError::Unresolved { .. }),
            "{error:?}"
        );
        assert!(error.to_string().contains("unknown.invalid"), "{error}");
    }

    /// A firewall that forgets a connection drops its packets, and the system notices that only with these options.
    #[tokio::test]
    async fn connections_are_checked_while_they_are_silent() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it listens");
        let mut connector = ServerConnector::new(
            Reach::Anywhere,
            Duration::from_secs(5),
            tls::settings(false),
            None,
        );
        let uri = format!("http://{address}").parse().expect("a URL");
        let connection = connector.call(uri).await.expect("it listens");
        let socket = SockRef::from(tcp(&connection));
        assert!(socket.keepalive().expect("an option"));
        let probes = socket.tcp_keepalive_retries().expect("an option");
        assert_eq!(KEEPALIVE_INTERVAL * (1 + probes), ACKNOWLEDGEMENT_TIMEOUT);
        #[cfg(target_os = "linux")]
        {
            let timeout = socket.tcp_user_timeout().expect("an option");
            assert_eq!(timeout, Some(ACKNOWLEDGEMENT_TIMEOUT));
        }
    }
}
