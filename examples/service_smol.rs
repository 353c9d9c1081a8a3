//! The service of `service.rs` on smol and hyper instead of tokio and axum: `service_smol ADDRESS [SEED]...`
use async_signal::{Signal, Signals};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Body, Bytes, Incoming};
use hyper::{Method, Request, Response, StatusCode, client, server, service::service_fn};
use maia::wire::{Endpoint, Peer};
use maia::{Clock, Config, Driver, Handle, Identity, Instant, Rng, Transport, UnixTime, Url};
use smol::net::{TcpListener, TcpStream};
use smol::{Timer, stream::StreamExt};
use smol_hyper::rt::{FuturesIo, SmolTimer};
use std::{io, time::Duration};

type Error = Box<dyn std::error::Error + Send + Sync>;

#[allow(clippy::print_stderr, reason = "events go to stderr")]
fn main() -> Result<(), Error> {
    let mut args = std::env::args().skip(1);
    let own = args.next().ok_or("usage: service_smol ADDRESS [SEED]...")?;
    let mut config = Config::with_seeds(args)?;
    // Instances with different mesh names reject each other.
    if let Ok(name) = std::env::var("MESH") {
        config.mesh = name.parse()?;
    }
    smol::block_on(async {
        let listener = TcpListener::bind(own).await?;
        let (id, url) = (Rng::random().draw(), listener.local_addr()?.to_string());
        let mut me = Identity::new(id.to_string().parse()?, "worker".parse()?, url.parse()?);
        me.services.push("reports".parse()?);
        let clock = Time(std::time::Instant::now());
        let (driver, node) = Driver::new(config, me, Http, clock, Rng::random())?;
        let driver = driver.on_event(|event| eprintln!("{event}"));
        smol::spawn(driver.run()).detach();
        smol::spawn(serve(listener, node.clone())).detach();
        Signals::new([Signal::Int, Signal::Term])?.next().await;
        node.leave().await;
        Ok(())
    })
}

async fn serve(listener: TcpListener, node: Handle) -> io::Result<()> {
    loop {
        let (stream, client) = listener.accept().await?;
        let (node, peer) = (node.clone(), Peer::from(client.ip()));
        let respond = service_fn(move |request| respond(node.clone(), peer, request));
        let mut http = server::conn::http1::Builder::new();
        http.timer(SmolTimer::new());
        smol::spawn(http.serve_connection(FuturesIo::new(stream), respond)).detach();
    }
}

async fn respond(
    node: Handle,
    peer: Peer,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Error> {
    let (head, body) = request.into_parts();
    let body = read(body).await?;
    let endpoint = Endpoint::at(head.uri.path()).filter(|it| it.method() == head.method);
    if let Some(endpoint) = endpoint {
        let answer = node.answer_http(endpoint, peer, false, &head.headers, &body);
        return Ok(answer.await.ok_or("the node has stopped")?.map(Full::from));
    }
    Ok(match head.uri.path() {
        "/run" => {
            let _running = node.running(); // the others see how busy this instance is
            Timer::after(Duration::from_secs(1)).await;
            let me = node.view().me().map(|me| me.url().to_string());
            let me = me.unwrap_or_default();
            let name = String::from_utf8_lossy(&body);
            Response::new(format!("{name}: done at {me}\n").into())
        }
        _ if head.method == Method::POST => forward(&node, body).await?.map(Full::from),
        _ => status(StatusCode::METHOD_NOT_ALLOWED).map(Full::from),
    })
}

/// A client orders a report: the least busy instance runs it. If that instance fails or hangs, another one runs it again.
async fn forward(node: &Handle, name: Bytes) -> Result<Response<Bytes>, Error> {
    let mut members = node.choose_service("reports");
    while let Some(member) = members.next().await {
        let request = Request::post("/run").body(Full::new(name.clone()))?;
        let hangs = async {
            Timer::after(Duration::from_secs(5)).await; // more than a report takes
            Err("no response in time".into())
        };
        match smol::future::or(call(member.url(), request), hangs).await {
            Ok(response) if response.status().is_success() => {
                member.answered();
                return Ok(response);
            }
            Ok(_) => member.failed(),
            Err(_) => member.unreachable(),
        }
    }
    Ok(status(StatusCode::SERVICE_UNAVAILABLE))
}

fn status(status: StatusCode) -> Response<Bytes> {
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = status;
    response
}

/// Sends `request` over a new connection.
async fn call(to: &Url, mut request: Request<Full<Bytes>>) -> Result<Response<Bytes>, Error> {
    let host = to.as_str().trim_start_matches("http://");
    request.headers_mut().insert("host", host.parse()?);
    let stream = FuturesIo::new(TcpStream::connect(host).await?);
    let (mut sender, connection) = client::conn::http1::handshake(stream).await?;
    smol::spawn(connection).detach();
    let (head, body) = sender.send_request(request).await?.into_parts();
    Ok(Response::from_parts(head, read(body).await?))
}

async fn read(body: impl Body<Data = Bytes, Error = hyper::Error>) -> Result<Bytes, Error> {
    Ok(Limited::new(body, 8 << 20).collect().await?.to_bytes())
}

/// Sends the messages of the mesh.
struct Http;

impl Transport for Http {
    fn send(
        &self,
        to: Url,
        request: maia::Request,
    ) -> impl Future<Output = io::Result<maia::Response>> + Send + 'static {
        exchange(to, request)
    }
}

async fn exchange(to: Url, request: maia::Request) -> io::Result<maia::Response> {
    let http = request.to_http(&to).map(Full::from);
    match call(&to, http)
        .await
        .map_err(|it| it.downcast::<io::Error>())
    {
        Ok(response) => Ok(request.read_response(&response)),
        // The kind tells the failure detector that a connection was refused.
        Err(Ok(error)) => Err(*error),
        Err(Err(other)) => Err(io::Error::other(other)),
    }
}

/// The time since the start.
struct Time(std::time::Instant);

impl Clock for Time {
    fn now(&self) -> Instant {
        Instant::after_start(self.0.elapsed())
    }

    fn wall(&self) -> UnixTime {
        let since_1970 = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        UnixTime::from_unix_millis(since_1970.as_millis() as u64)
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + Send + 'static {
        let timer = Timer::at(self.0 + deadline.since_start());
        async {
            timer.await;
        }
    }
}
