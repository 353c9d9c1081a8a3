//! TLS between members: TLS 1.3 with raw public keys (RFC 7250).
//!
//! Both sides prove that they hold the key of the mesh. There are no certificates, so nothing expires and no clock matters.
//! The client names the id of a key. A server without this key closes the connection before it signs anything.

mod handshake;

use super::body::{BoxError, READ_TIMEOUT};
use crate::key::{Key, KeyId, Keys, MachineId};
use handshake::{
    ALPN, ServerKeys, client_config, key_pair, machine_name, server_config, server_name,
};
use hyper::Uri;
use hyper_util::client::legacy::connect::{self, Connected};
use hyper_util::rt::TokioIo;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::CertifiedKey;
use rustls::{AlertDescription, CertificateError, ClientConfig, Error, ServerConfig};
use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use tower_service::Service;

/// The first byte of each TLS connection. No HTTP request begins with it.
const TLS_HANDSHAKE: u8 = 0x16;

/// TLS between the members of a mesh with a key. Clones are cheap and share the keys.
///
/// [`MeshBuilder::key`](crate::tokio::MeshBuilder::key) does this for you. Use this type if the mesh shares the port of
/// your own HTTP server, or if you create your own [`Driver`](crate::Driver).
/// ```
/// use http_body_util::Full;
/// use hyper::body::Bytes;
/// use hyper::{Response, server::conn::http1, service::service_fn};
/// use hyper_util::rt::TokioIo;
/// use maia::tokio::{Mesh, Tls};
/// use maia::wire::Peer;
/// use std::error::Error;
/// use tokio::net::TcpStream;
///
/// async fn serve(mesh: &Mesh, tls: &Tls, stream: TcpStream) -> Result<(), Box<dyn Error>> {
///     let address = stream.peer_addr()?.ip();
///     // Members use TLS, and all others HTTP.
///     let connection = tls.accept(stream).await?;
///     let peer = Peer { address, is_verified: connection.is_verified() };
///     let service = service_fn(async |request| {
///         let answer = mesh.answer(peer, request).await;
///         Ok::<Response<Full<Bytes>>, Box<dyn Error + Send + Sync>>(
///             answer.unwrap_or_else(|_| Response::new("hello\n".into())),
///         )
///     });
///     http1::Builder::new().serve_connection(TokioIo::new(connection), service).await?;
///     Ok(())
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Tls {
    current: Arc<RwLock<Arc<Configs>>>,
    calls_plain: bool,
    /// The keys of this node that other nodes have proved to be revoked.
    found_revoked: Arc<Mutex<BTreeSet<KeyId>>>,
}

/// What a node has for its handshakes.
#[derive(Clone, Debug)]
struct OwnKeys {
    keys: Keys,
    revoked: Vec<Key>,
    machine: Option<Key>,
    /// The only machine that it calls, if it is one.
    called: Option<MachineId>,
}

/// The TLS configurations for these keys.
#[derive(Debug)]
struct Configs {
    own: OwnKeys,
    server: Arc<ServerConfig>,
    /// One for each key. The client tries them in order, because it does not know which keys the server has.
    clients: Vec<ClientTls>,
}

#[derive(Debug)]
struct ClientTls {
    key: KeyId,
    public: CertificateDer<'static>,
    server_name: ServerName<'static>,
    config: Arc<ClientConfig>,
}

/// A connection with a member, or with a client that does not use TLS.
#[derive(Debug)]
pub struct Connection {
    io: Io,
    key: Option<KeyId>,
}

#[derive(Debug)]
enum Io {
    Plain(TcpStream),
    Member(Box<TlsStream<TcpStream>>),
}

impl Configs {
    fn new(own: OwnKeys) -> Self {
        let provider = Arc::new(CryptoProvider {
            // Some releases of rustls prefer a group that takes five times as long.
            kx_groups: vec![ring::kx_group::X25519],
            ..handshake::ring_provider()
        });
        let pairs: Vec<(KeyId, Arc<CertifiedKey>)> = own
            .keys
            .iter()
            .map(|key| (key.id(), key_pair(key)))
            .collect();
        let clients = own.keys.iter().zip(&pairs).map(|(key, (id, pair))| {
            let (server_name, server) = match &own.called {
                Some(machine) => (machine_name(), ServerKeys::of_machine(machine)),
                None => (server_name(*id), ServerKeys::of_member(key)),
            };
            ClientTls {
                key: *id,
                public: pair.cert[0].clone(),
                server_name,
                config: Arc::new(client_config(&provider, pair, server)),
            }
        });
        let clients = clients.collect();
        let server = server_config(&provider, pairs, &own.revoked, own.machine.as_ref());
        Self {
            own,
            server: Arc::new(server),
            clients,
        }
    }

    /// The key to which the public key of a client belongs.
    fn key_of(&self, public: &[CertificateDer<'_>]) -> Option<KeyId> {
        let mut clients = self.clients.iter();
        let client = clients.find(|client| public == [client.public.clone()]);
        client.map(|client| client.key)
    }
}

impl Tls {
    /// Accepts connections of members that have one of `keys`, and connects to such members.
    pub fn new(keys: &Keys) -> Self {
        Self::of(OwnKeys {
            keys: keys.clone(),
            revoked: Vec::new(),
            machine: None,
            called: None,
        })
    }

    fn of(own: OwnKeys) -> Self {
        Self {
            current: Arc::new(RwLock::new(Arc::new(Configs::new(own)))),
            calls_plain: false,
            found_revoked: Arc::default(),
        }
    }

    /// The same, but nodes without TLS are called in plain text. Use this only while a mesh gets its first key: anyone
    /// on the network path can force plain text.
    #[must_use]
    pub fn calling_plain(self) -> Self {
        Self {
            calls_plain: true,
            ..self
        }
    }

    pub(crate) fn calls_plain(&self) -> bool {
        self.calls_plain
    }

    /// The keys that are accepted now.
    pub fn keys(&self) -> Keys {
        self.current().own.keys.clone()
    }

    /// Whether this is one of the keys that are accepted now.
    pub fn has(&self, key: KeyId) -> bool {
        self.current().own.keys.ids().any(|id| id == key)
    }

    /// Replaces the keys for new connections, in all clones. Open connections stay open: see [`Connection::key`].
    pub fn set_keys(&self, keys: &Keys) {
        self.change(|own| own.keys = keys.clone());
    }

    /// From now on, this node proves to nodes that call it with one of these keys that the key is revoked. They do not become members,
    /// and learn it by [`Tls::found_revoked`].
    pub fn set_revoked(&self, revoked: &[Key]) {
        self.change(|own| own.revoked = revoked.to_vec());
    }

    /// Whether this key is one of [`Tls::set_revoked`].
    pub fn is_revoked(&self, key: KeyId) -> bool {
        self.current().own.revoked.iter().any(|own| own.id() == key)
    }

    /// The keys of this node that another node has proved to be revoked. Stop using them.
    pub fn found_revoked(&self) -> Option<Keys> {
        let found = self.found_revoked.lock();
        let found = found.unwrap_or_else(PoisonError::into_inner);
        let keys = self.keys();
        let revoked = keys.iter().filter(|key| found.contains(&key.id()));
        Keys::new(revoked.cloned())
    }

    /// Other nodes can now call exactly this machine, with [`Tls::to_machine`]. `key` is its own key, which no other machine has.
    pub fn set_machine_key(&self, key: &Key) {
        self.change(|own| own.machine = Some(key.clone()));
    }

    /// Connects only to this machine: another member that answers at its address is rejected. The keys are those of now.
    #[must_use]
    pub fn to_machine(&self, machine: MachineId) -> Self {
        Self::of(OwnKeys {
            called: Some(machine),
            ..self.current().own.clone()
        })
    }

    fn change(&self, change: impl FnOnce(&mut OwnKeys)) {
        let mut current = self.current.write().unwrap_or_else(PoisonError::into_inner);
        let mut own = current.own.clone();
        change(&mut own);
        *current = Arc::new(Configs::new(own));
    }

    fn current(&self) -> Arc<Configs> {
        let current = self.current.read().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(&current)
    }

    /// Whether a TLS connection is one of a member, by its first bytes. A port can so serve HTTPS to other clients.
    pub fn is_member(start: &[u8]) -> bool {
        start.windows(ALPN.len()).any(|part| part == ALPN)
    }

    /// Whether a TLS connection asks for a node with this key, by its first bytes. With it, a port can also serve programs that have a
    /// temporary key.
    pub fn asks_for(start: &[u8], key: KeyId) -> bool {
        let name = server_name(key).to_str().into_owned();
        let mut parts = start.windows(name.len());
        parts.any(|part| part == name.as_bytes())
    }

    /// Whether a TLS connection asks for a key of this node, by its first bytes. Revoked keys and the key of the machine count, too.
    pub fn is_asked(&self, start: &[u8]) -> bool {
        let own = &self.current().own;
        let mut ids = own.keys.ids().chain(own.revoked.iter().map(Key::id));
        let machine = machine_name().to_str().into_owned();
        let mut parts = start.windows(machine.len());
        ids.any(|id| Self::asks_for(start, id)) || parts.any(|part| part == machine.as_bytes())
    }

    /// Accepts a TLS connection from a member, or a plain one from any other client. [`Connection::is_verified`] tells
    /// them apart. A member is verified when this returns.
    ///
    /// # Errors
    /// If the client sends nothing for 10 s, or does not prove that it has one of the keys.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<Connection> {
        let accept = async {
            let mut first = [0];
            stream.peek(&mut first).await?;
            if first != [TLS_HANDSHAKE] {
                return Ok(stream.into());
            }
            let configs = self.current();
            let acceptor = TlsAcceptor::from(Arc::clone(&configs.server));
            let stream = acceptor.accept(stream).await?;
            let public = stream.get_ref().1.peer_certificates();
            let key = configs.key_of(public.unwrap_or_default());
            Ok(Connection {
                io: Io::Member(Box::new(stream.into())),
                key,
            })
        };
        timeout(READ_TIMEOUT, accept).await?
    }

    /// Connects to a member with the first key that both nodes have.
    async fn connect(&self, mut tcp: impl Connect, to: Uri) -> Result<Connection, BoxError> {
        let configs = self.current();
        for client in &configs.clients {
            let stream = tcp.call(to.clone()).await.map_err(Into::into)?.into_inner();
            let connector = TlsConnector::from(Arc::clone(&client.config));
            let error = match connector.connect(client.server_name.clone(), stream).await {
                Ok(stream) => {
                    return Ok(Connection {
                        io: Io::Member(Box::new(stream.into())),
                        key: Some(client.key),
                    });
                }
                Err(error) => error,
            };
            match tls_error(&error) {
                Some(Error::AlertReceived(AlertDescription::AccessDenied)) => {}
                Some(Error::InvalidCertificate(CertificateError::Revoked)) => {
                    let found = self.found_revoked.lock();
                    let mut found = found.unwrap_or_else(PoisonError::into_inner);
                    found.insert(client.key);
                }
                // A server that speaks no TLS answers with an error in plain text, or closes the connection.
                None | Some(Error::InvalidMessage(_)) if self.calls_plain => {
                    let stream = tcp.call(to).await.map_err(Into::into)?;
                    return Ok(stream.into_inner().into());
                }
                Some(Error::InvalidMessage(_)) => {
                    return Err(unverified(
                        "it speaks no TLS: it has no key, and this node has one".into(),
                    ));
                }
                Some(_) => {
                    return Err(unverified(format!(
                        "it does not prove that it has the key: {error}"
                    )));
                }
                None => return Err(error.into()),
            }
        }
        let keys = configs.own.keys.id_list().replace(',', " and ");
        Err(unverified(format!("its mesh has another key than {keys}")))
    }
}

fn tls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

fn unverified(why: String) -> BoxError {
    io::Error::new(io::ErrorKind::PermissionDenied, why).into()
}

impl Connection {
    /// Whether the other side is a member: it has proved that it has a key of the mesh.
    pub fn is_verified(&self) -> bool {
        self.key.is_some()
    }

    /// The key with which the connection was opened. Close it after the next response if [`Tls::has`] says that the key was replaced.
    pub fn key(&self) -> Option<KeyId> {
        self.key
    }

    /// The TCP connection, for its options and addresses.
    pub fn tcp(&self) -> &TcpStream {
        match &self.io {
            Io::Plain(stream) => stream,
            Io::Member(stream) => stream.get_ref().0,
        }
    }
}

/// Connects to nodes, with TLS if this node has keys. It wraps a TCP connector, for the client of hyper-util.
#[derive(Clone, Debug)]
pub struct Connector<C> {
    /// Opens TCP connections, as `HttpConnector` does.
    pub tcp: C,
    /// The keys; `None` connects in plain text.
    pub tls: Option<Tls>,
}

/// Opens TCP connections.
pub(crate) trait Connect:
    Service<Uri, Response = TokioIo<TcpStream>, Error: Into<BoxError>, Future: Send>
    + Clone
    + Send
    + 'static
{
}

impl<C> Connect for C where
    C: Service<Uri, Response = TokioIo<TcpStream>, Error: Into<BoxError>, Future: Send>
        + Clone
        + Send
        + 'static
{
}

impl<C> From<C> for Connector<C> {
    fn from(tcp: C) -> Self {
        Self { tcp, tls: None }
    }
}

impl<C: Connect> Service<Uri> for Connector<C> {
    type Response = TokioIo<Connection>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.tcp.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let Self { mut tcp, tls } = self.clone();
        Box::pin(async move {
            let connection = match tls {
                Some(tls) => {
                    let connected = timeout(READ_TIMEOUT, tls.connect(tcp, to)).await;
                    connected.map_err(io::Error::from)??
                }
                None => {
                    let stream = tcp.call(to).await.map_err(Into::into)?;
                    stream.into_inner().into()
                }
            };
            Ok(TokioIo::new(connection))
        })
    }
}

/// A connection with a client that does not use TLS.
impl From<TcpStream> for Connection {
    fn from(stream: TcpStream) -> Self {
        Self {
            io: Io::Plain(stream),
            key: None,
        }
    }
}

impl connect::Connection for Connection {
    fn connected(&self) -> Connected {
        self.tcp().connected()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut self.get_mut().io {
            Io::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Io::Member(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().io {
            Io::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Io::Member(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().io {
            Io::Plain(stream) => Pin::new(stream).poll_write_vectored(context, parts),
            Io::Member(stream) => Pin::new(stream).poll_write_vectored(context, parts),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().io {
            Io::Plain(stream) => Pin::new(stream).poll_flush(context),
            Io::Member(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().io {
            Io::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Io::Member(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
