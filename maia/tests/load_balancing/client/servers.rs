//! Servers with a given behaviour in a fixed list, and members of a real mesh.

use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Bytes, Frame, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use maia::key::Keys;
use maia::selector::{Candidate, RequestInfo, Selector};
use maia::tokio::{MemberBody, SendError, SystemClock};
use maia::{Balancer, Client, Config, Identity, Mesh, Rng, StaticMembership};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;
pub(crate) type Reply = Result<Response<UnsyncBoxBody<Bytes, Error>>, Error>;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Behaviour {
    /// Sends each frame of the request back at once.
    Echoes,
    /// Responds with the method, the URI, two headers and the body.
    Describes,
    /// Reads the request, and responds with this status.
    Responds(u16),
    /// Reads the request, and closes the connection or resets the stream.
    Breaks,
    /// Responds with 200, and breaks the body after its first part.
    BreaksStreams,
    /// Responds with 200, and ends the body with this gRPC code.
    EndsWithCode(u16),
    /// Reads the request, and resets its HTTP/2 stream with `REFUSED_STREAM`.
    RefusesStreams,
    /// Echoes, and closes the connection 50 ms after it was opened.
    Closes,
    Hangs,
    RefusesConnections,
}

/// The servers `s0`, `s1` and so on, which offer the service `work`.
pub(crate) struct Servers {
    members: Vec<Identity>,
    calls: Vec<Arc<AtomicUsize>>,
    connections: Arc<AtomicUsize>,
    _tasks: JoinSet<()>,
    _closed_ports: Vec<TcpSocket>,
}

/// Chooses the first of the healthy members.
pub(crate) struct InOrder;

impl Selector for InOrder {
    fn select<'a>(
        &self,
        _: &RequestInfo<'_>,
        all: &[Candidate<'a>],
        _: &mut Rng,
    ) -> Option<Candidate<'a>> {
        all.first().copied()
    }
}

impl Servers {
    pub(crate) async fn start(behaviours: &[Behaviour]) -> Self {
        let (mut members, mut calls) = (Vec::new(), Vec::new());
        let (mut tasks, mut closed_ports) = (JoinSet::new(), Vec::new());
        let connections = Arc::default();
        // A paused clock jumps to the next timer while a socket is read. With this one, it does not reach a timeout.
        tasks.spawn(async {
            loop {
                sleep(Duration::from_millis(1)).await;
            }
        });
        for (number, behaviour) in behaviours.iter().enumerate() {
            let socket = TcpSocket::new_v4().expect("a socket");
            socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
            let (name, address) = (format!("s{number}"), socket.local_addr());
            let mut member = maia::identity(&name, address.expect("bound")).expect("valid");
            member.id = name.parse().expect("an id");
            member.services.push("work".parse().expect("a label"));
            members.push(member);
            let count = Arc::new(AtomicUsize::new(0));
            calls.push(Arc::clone(&count));
            if *behaviour == Behaviour::RefusesConnections {
                closed_ports.push(socket);
            } else {
                let listener = socket.listen(128).expect("it is bound");
                tasks.spawn(serve(listener, *behaviour, count, Arc::clone(&connections)));
            }
        }
        Self {
            members,
            calls,
            connections,
            _tasks: tasks,
            _closed_ports: closed_ports,
        }
    }

    /// A balancer that knows nothing of earlier requests.
    pub(crate) fn balancer(&self) -> Balancer {
        let members = StaticMembership::new(self.members.clone());
        Balancer::new(members, SystemClock::start())
    }

    /// A new client that tries the servers in their order.
    pub(crate) fn client(&self) -> Client {
        Client::new(self.balancer(), "work").selector(InOrder)
    }

    /// How many connections the servers have accepted.
    pub(crate) fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }

    /// How many requests each server has got.
    pub(crate) fn calls(&self) -> Vec<usize> {
        let calls = self.calls.iter();
        calls.map(|count| count.load(Ordering::Relaxed)).collect()
    }
}

async fn serve(
    listener: TcpListener,
    behaviour: Behaviour,
    calls: Arc<AtomicUsize>,
    accepted: Arc<AtomicUsize>,
) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        accepted.fetch_add(1, Ordering::Relaxed);
        stream.set_nodelay(true).expect("it is open");
        let calls = Arc::clone(&calls);
        let service = service_fn(move |request| {
            calls.fetch_add(1, Ordering::Relaxed);
            respond(behaviour, request)
        });
        connections.spawn(async move {
            let http = auto::Builder::new(TokioExecutor::new());
            let connection = http.serve_connection(TokioIo::new(stream), service);
            if behaviour == Behaviour::Closes {
                drop(tokio::time::timeout(Duration::from_millis(50), connection).await);
            } else {
                drop(connection.await);
            }
        });
    }
}

async fn respond(behaviour: Behaviour, request: Request<Incoming>) -> Reply {
    let (head, body) = request.into_parts();
    if matches!(behaviour, Behaviour::Echoes | Behaviour::Closes) {
        return Ok(Response::new(body.map_err(Error::from).boxed_unsync()));
    }
    let body = body.collect().await?.to_bytes();
    match behaviour {
        Behaviour::Describes => {
            let header = |name| {
                head.headers
                    .get(name)
                    .and_then(|it| it.to_str().ok())
                    .unwrap_or("-")
            };
            let (host, trace) = (header("host"), header("x-trace"));
            let body = String::from_utf8_lossy(&body);
            Ok(text(format!(
                "{} {} {host} {trace} {body}",
                head.method, head.uri
            )))
        }
        Behaviour::Responds(status) => {
            let mut response = text(String::new());
            *response.status_mut() = status.try_into()?;
            Ok(response)
        }
        Behaviour::BreaksStreams | Behaviour::EndsWithCode(_) => {
            let end = async move {
                sleep(Duration::from_millis(20)).await;
                let Behaviour::EndsWithCode(code) = behaviour else {
                    return Some(Err("the disk has failed".into()));
                };
                let mut trailers = hyper::HeaderMap::new();
                trailers.insert("grpc-status", code.into());
                Some(Ok(trailers))
            };
            let (parts, body) = channel();
            drop(parts.send(Ok(Frame::data("first".into()))));
            Ok(Response::new(body.with_trailers(end).boxed_unsync()))
        }
        Behaviour::Hangs => std::future::pending().await,
        Behaviour::RefusesStreams => Err(h2::Error::from(h2::Reason::REFUSED_STREAM).into()),
        _ => Err("it breaks".into()),
    }
}

pub(crate) fn text(text: String) -> Response<UnsyncBoxBody<Bytes, Error>> {
    Response::new(Full::from(text).map_err(Error::from).boxed_unsync())
}

pub(crate) fn get() -> Request<String> {
    Request::new(String::new())
}

pub(crate) fn post(body: &str) -> Request<String> {
    Request::post("/").body(body.to_owned()).expect("valid")
}

/// The name of the member that has responded.
pub(crate) fn responder(response: Result<Response<MemberBody>, SendError>) -> String {
    let response = response.expect("a response");
    response.body().member().name().to_string()
}

pub(crate) async fn read(response: Result<Response<MemberBody>, SendError>) -> String {
    let body = response.expect("a response").collect().await;
    String::from_utf8(body.expect("it is whole").to_bytes().into()).expect("text")
}

/// A body with the frames that the test sends.
pub(crate) struct ChannelBody(mpsc::UnboundedReceiver<Result<Frame<Bytes>, Error>>);

pub(crate) fn channel() -> (
    mpsc::UnboundedSender<Result<Frame<Bytes>, Error>>,
    ChannelBody,
) {
    let (sender, receiver) = mpsc::unbounded_channel();
    (sender, ChannelBody(receiver))
}

impl Body for ChannelBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        self.0.poll_recv(context)
    }
}

/// A tower service of a function.
#[derive(Clone)]
pub(crate) struct Handler<F>(pub(crate) F);

impl<F: Fn(Request<Incoming>) -> R, R: Future<Output = Reply>>
    tower_service::Service<Request<Incoming>> for Handler<F>
{
    type Response = Response<UnsyncBoxBody<Bytes, Error>>;
    type Error = Error;
    type Future = R;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> R {
        self.0(request)
    }
}

/// A member with the id `name` that offers the service of that name, and its listener, which nothing serves yet.
pub(crate) async fn member(
    name: &str,
    seed: Option<&Mesh>,
    keys: Option<&Keys>,
) -> (Mesh, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it has an address");
    let mut me = maia::identity(name, address).expect("a valid name");
    me.id = name.parse().expect("an id");
    me.services.push(name.parse().expect("a label"));
    let config = Config {
        seeds: seed.map(|it| it.me().url().clone()).into_iter().collect(),
        gossip_interval: Duration::from_millis(50),
        ..Config::default()
    };
    let mesh = match keys {
        Some(keys) => Mesh::builder(config, me).key(keys).join().await,
        None => Mesh::builder(config, me).join().await,
    };
    (mesh.expect("valid settings"), listener)
}
