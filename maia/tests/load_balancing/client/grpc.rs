//! Deadlines and codes of gRPC calls, as the client of tonic reports them.

use super::SECOND;
use super::servers::Behaviour::{Breaks, Echoes, Hangs, RefusesConnections};
use super::servers::{Handler, Reply, Servers, channel, member, read, text};
use bytes::{Buf, BufMut};
use http_body_util::BodyExt;
use hyper::body::{Frame, Incoming};
use hyper::http::uri::PathAndQuery;
use hyper::{Request, Response, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use maia::Client;
use maia::tokio::{SendError, SendErrorKind};
use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::{Code, Status, Streaming};
use wait::PATIENCE;

/// Each message is one byte.
struct OneByte;

impl Codec for OneByte {
    type Encode = u8;
    type Decode = u8;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for OneByte {
    type Item = u8;
    type Error = Status;

    fn encode(&mut self, item: u8, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_u8(item);
        Ok(())
    }
}

impl Decoder for OneByte {
    type Item = u8;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<u8>, Status> {
        Ok(Some(buffer.get_u8()))
    }
}

struct Messages(mpsc::UnboundedReceiver<u8>);

impl futures_core::Stream for Messages {
    type Item = u8;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<u8>> {
        self.0.poll_recv(context)
    }
}

/// Begins a call that streams in both directions, and sends the message 1. The upload ends there unless `stays_open`.
async fn call(
    client: Client,
    deadline: Option<Duration>,
    stays_open: bool,
) -> Result<(Option<mpsc::UnboundedSender<u8>>, Streaming<u8>), Status> {
    let (upload, messages) = mpsc::unbounded_channel();
    upload.send(1).expect("it is open");
    let upload = stays_open.then_some(upload);
    let mut request = tonic::Request::new(Messages(messages));
    if let Some(deadline) = deadline {
        request.set_timeout(deadline);
    }
    let path = PathAndQuery::from_static("/test.Echo/Echo");
    let mut grpc = tonic::client::Grpc::new(client);
    let response = grpc.streaming(request, path, OneByte).await?;
    Ok((upload, response.into_inner()))
}

fn request(timeout: &str) -> Request<String> {
    let request = Request::post("http://ana/").version(Version::HTTP_2);
    let request = request.header("content-type", "application/grpc");
    let request = request.header("grpc-timeout", timeout);
    request.body(String::new()).expect("valid")
}

#[tokio::test(start_paused = true)]
async fn the_deadline_of_a_call_replaces_the_default_timeout() {
    let servers = Servers::start(&[Hangs]).await;
    for (client, deadline, seconds) in [
        (servers.client(), 2, 2),
        (servers.client(), 60, 60),
        (servers.client().timeout(5 * SECOND), 60, 5),
    ] {
        let start = Instant::now();
        let status = call(client, Some(deadline * SECOND), false).await;
        let code = status.expect_err("it hangs").code();
        assert_eq!(
            (code, start.elapsed().as_secs()),
            (Code::DeadlineExceeded, seconds)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn messages_stream_in_both_directions_until_the_deadline() {
    let servers = Servers::start(&[Echoes]).await;
    let client = servers.client();
    for _ in 0..6 {
        let start = Instant::now();
        let call = call(client.clone(), Some(3 * SECOND), true).await;
        let (upload, mut download) = call.expect("it begins");
        assert_eq!(download.message().await.expect("an echo"), Some(1));
        sleep(SECOND).await;
        let upload = upload.expect("it stays open");
        upload.send(2).expect("it is read");
        assert_eq!(download.message().await.expect("an echo"), Some(2));
        let end = timeout(10 * SECOND, download.message()).await;
        let code = end.expect("it ends").expect_err("no message").code();
        assert_eq!(
            (code, start.elapsed().as_secs()),
            (Code::DeadlineExceeded, 3)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn streams_that_reach_their_deadline_eject_no_member() {
    let servers = Servers::start(&[Echoes; 2]).await;
    let client = servers.client();
    for _ in 0..8 {
        let call = call(client.clone(), Some(SECOND), true).await;
        let (_upload, mut download) = call.expect("it begins");
        download.message().await.expect("an echo");
        let end = timeout(10 * SECOND, download.message()).await;
        end.expect("it ends").expect_err("the deadline");
    }
    assert_eq!(servers.calls(), [8, 0]);
}

#[tokio::test(start_paused = true)]
async fn errors_of_the_client_have_the_codes_of_grpc() {
    for (behaviours, code, kind) in [
        (&[][..], Code::Unavailable, SendErrorKind::NoMember),
        (
            &[RefusesConnections],
            Code::Unavailable,
            SendErrorKind::Connect,
        ),
        (&[Breaks], Code::Internal, SendErrorKind::NoResponse),
        (&[Hangs], Code::DeadlineExceeded, SendErrorKind::Timeout),
    ] {
        let servers = Servers::start(behaviours).await;
        let status = call(servers.client(), None, false).await;
        let status = status.expect_err("no response");
        let cause = status.source().and_then(|it| it.downcast_ref());
        assert_eq!(
            (status.code(), cause.map(SendError::kind)),
            (code, Some(kind))
        );
    }
}

#[tokio::test]
async fn a_member_learns_the_time_that_is_left() {
    let (mesh, listener) = member("ana", None, None).await;
    let respond = async |request: Request<Incoming>| {
        Reply::Ok(text(request.headers()["grpc-timeout"].to_str()?.to_owned()))
    };
    tokio::spawn(mesh.serve_with(listener, Handler(respond)));
    let client = mesh.client("ana");
    let left = read(client.send(request("90S")).await).await;
    let micros = left.strip_suffix('u').and_then(|it| it.parse().ok());
    assert!(matches!(micros, Some(1..90_000_000)), "{left}");
    for invalid in ["", "S", "-1S", "+1S", "1", "123456789S"] {
        assert_eq!(read(client.send(request(invalid)).await).await, invalid);
    }
    assert!(client.send(request("99999999H")).await.is_ok());
}

/// The client is plain hyper, which knows no deadline.
#[tokio::test]
async fn the_server_ends_a_call_at_its_deadline() {
    let (mesh, listener) = member("ana", None, None).await;
    let (streams, mut open) = mpsc::unbounded_channel();
    let respond = move |request: Request<Incoming>| {
        let (parts, body) = channel();
        drop(parts.send(Ok(Frame::data("first".into()))));
        streams.send(parts).expect("the test runs");
        async move {
            if request.headers().contains_key("hang") {
                std::future::pending::<()>().await;
            }
            Reply::Ok(Response::new(body.boxed_unsync()))
        }
    };
    tokio::spawn(mesh.serve_with(listener, Handler(respond)));
    let stream = TcpStream::connect(("127.0.0.1", mesh.me().url().port())).await;
    let stream = TokioIo::new(stream.expect("it listens"));
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream);
    let (mut sender, connection) = handshake.await.expect("HTTP/2");
    tokio::spawn(connection);
    for hangs in [true, false] {
        let mut request = request("50m");
        if hangs {
            request.headers_mut().insert("hang", 1.into());
        }
        let code = async {
            let response = sender.send_request(request).await.expect("a response");
            let (head, body) = response.into_parts();
            let body = body.collect().await.expect("it ends");
            body.trailers().unwrap_or(&head.headers)["grpc-status"].clone()
        };
        assert_eq!(timeout(PATIENCE, code).await.expect("it ends"), "4");
        let parts = open.recv().await.expect("the handler has run");
        let dropped = timeout(PATIENCE, parts.closed()).await;
        dropped.expect("the work has stopped");
    }
}
