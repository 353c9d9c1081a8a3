//! Tests protection against request smuggling: bytes that a proxy takes for a body must never run as a separate request.

use crate::support;
use crate::support::{Reports, TestNode, eventually, run};
use astromeshd::Daemon;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// A server that answers each read with 200 and records all received bytes.
struct Backend {
    url: String,
    received: Arc<Mutex<Vec<u8>>>,
}

impl Backend {
    async fn start() -> Self {
        let listener = lab::listen();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let received = Arc::new(Mutex::new(Vec::new()));
        let all = Arc::clone(&received);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(answer_all(stream, Arc::clone(&all)));
            }
        });
        Self { url, received }
    }

    fn received(&self) -> String {
        String::from_utf8_lossy(&self.received.lock().unwrap()).into_owned()
    }
}

async fn answer_all(mut stream: TcpStream, received: Arc<Mutex<Vec<u8>>>) {
    let mut buffer = [0; 4_096];
    while let Ok(read @ 1..) = stream.read(&mut buffer).await {
        received.lock().unwrap().extend_from_slice(&buffer[..read]);
        let answer = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}";
        drop(stream.write_all(answer.as_bytes()).await);
    }
}

async fn gateway(backend: &Backend) -> Daemon {
    TestNode::new("gateway")
        .services("agents: false")
        .peer("a", &backend.url)
        .start()
        .await
}

/// Sends `bytes` and returns everything that the gateway sends until it closes the connection.
async fn send(gateway: &Daemon, bytes: &[u8]) -> String {
    let mut stream = lab::connect(gateway.address()).await;
    stream.write_all(bytes).await.unwrap();
    let mut answer = Vec::new();
    let closes = timeout(support::PATIENCE, stream.read_to_end(&mut answer)).await;
    // If the gateway closes with unread bytes, the read ends with a connection reset.
    drop(closes.expect("the connection is closed"));
    String::from_utf8_lossy(&answer).into_owned()
}

const START: &str = "POST /v1/agents/x/run HTTP/1.1\r\nHost: x\r\n";

/// A smuggled request. The gateway must never run it.
const HIDDEN: &str = "POST /v1/agents/hidden/run HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n";

/// `Transfer-Encoding` overrides `Content-Length`, and the connection must close. (RFC 9112, section 6.1.)
const LENGTH_AND_CHUNKS: [&str; 3] = [
    "Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    "Transfer-Encoding: chunked\r\nContent-Length: 5\r\n\r\n0\r\n\r\n",
    "Content-Length: 0\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
];

/// Unusual framing that a recipient may accept, because it has only one meaning.
const UNUSUAL: [&str; 3] = [
    "Content-Length: 5\r\nContent-Length: 5\r\n\r\nhello",
    "Content-Length: 5\n\r\nhello",
    "Content-Length: 5\r\n\nhello",
];

/// Invalid or ambiguous requests, without the part in `START`.
const INVALID: &[(&str, &str)] = &[
    (
        "two different lengths",
        "Content-Length: 5\r\nContent-Length: 6\r\n\r\nhello!",
    ),
    (
        "two lengths in one field",
        "Content-Length: 5, 5\r\n\r\nhello",
    ),
    ("a length with a sign", "Content-Length: +5\r\n\r\nhello"),
    ("a negative length", "Content-Length: -1\r\n\r\n"),
    ("a hexadecimal length", "Content-Length: 0x5\r\n\r\nhello"),
    (
        "a length with a space in it",
        "Content-Length: 1 0\r\n\r\nhello",
    ),
    ("an empty length", "Content-Length: \r\n\r\nhello"),
    (
        "a length above 64 bits",
        "Content-Length: 99999999999999999999999\r\n\r\n",
    ),
    (
        "a space after the field name",
        "Content-Length : 5\r\n\r\nhello",
    ),
    (
        "a tab after the field name",
        "Transfer-Encoding\t: chunked\r\n\r\n0\r\n\r\n",
    ),
    (
        "a space before the field name",
        " Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    ),
    (
        "a folded field",
        "X-A: 1\r\n Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    ),
    (
        "a folded value",
        "Transfer-Encoding:\r\n chunked\r\n\r\n0\r\n\r\n",
    ),
    (
        "an unknown encoding",
        "Transfer-Encoding: xchunked\r\n\r\n0\r\n\r\n",
    ),
    (
        "an encoding after chunked",
        "Transfer-Encoding: chunked, identity\r\n\r\n0\r\n\r\n",
    ),
    (
        "an encoding before chunked",
        "Transfer-Encoding: identity, chunked\r\n\r\n0\r\n\r\n",
    ),
    (
        "chunked twice in one field",
        "Transfer-Encoding: chunked, chunked\r\n\r\n0\r\n\r\n",
    ),
    (
        "chunked twice in two fields",
        "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    ),
    (
        "chunked, then an empty field",
        "Transfer-Encoding: chunked\r\nTransfer-Encoding:\r\n\r\n0\r\n\r\n",
    ),
    (
        "chunked with a control character",
        "Transfer-Encoding: \x0bchunked\r\n\r\n0\r\n\r\n",
    ),
    (
        "chunked in quotes",
        "Transfer-Encoding: \"chunked\"\r\n\r\n0\r\n\r\n",
    ),
    (
        "a CR without LF in a value",
        "X-A: 1\rTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    ),
    ("a zero byte", "X-A: \0\r\n\r\n"),
    ("a line without a colon", "hello\r\n\r\n"),
    ("two hosts", "Host: y\r\nContent-Length: 2\r\n\r\n{}"),
    (
        "a chunk with an invalid length",
        "Transfer-Encoding: chunked\r\n\r\nzz\r\n",
    ),
    (
        "a chunk length with a sign",
        "Transfer-Encoding: chunked\r\n\r\n+1\r\na\r\n0\r\n\r\n",
    ),
    (
        "a chunk length with 0x",
        "Transfer-Encoding: chunked\r\n\r\n0x1\r\na\r\n0\r\n\r\n",
    ),
    (
        "a chunk length above 64 bits",
        "Transfer-Encoding: chunked\r\n\r\nfffffffffffffffff\r\na\r\n",
    ),
    (
        "a chunk length that ends without CR",
        "Transfer-Encoding: chunked\r\n\r\n1\na\r\n0\r\n\r\n",
    ),
    (
        "a chunk extension with a line break",
        "Transfer-Encoding: chunked\r\n\r\n1;a\nb\r\na\r\n0\r\n\r\n",
    ),
];

#[tokio::test(start_paused = true)]
async fn an_invalid_or_ambiguous_request_returns_400_and_closes_the_connection() {
    let backend = Backend::start().await;
    let gateway = gateway(&backend).await;
    for (what, rest) in INVALID {
        // A proxy that reads the length differently takes the smuggled request for a part of the body.
        let answer = send(&gateway, format!("{START}{rest}{HIDDEN}").as_bytes()).await;
        assert!(answer.starts_with("HTTP/1.1 400 "), "{what}: {answer}");
        assert_eq!(answer.matches("HTTP/1.1 ").count(), 1, "{what}: {answer}");
        // The head of a request may have been forwarded before its body turned out to be invalid.
        let received = backend.received();
        let is_complete = received.contains("hidden") || received.contains("0\r\n\r\n");
        assert!(!is_complete, "{what}: {received}");
    }
    for (what, head) in [
        (
            "chunks in HTTP/1.0",
            "POST /v1/agents/x/run HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        ),
        (
            "no host",
            "POST /v1/agents/x/run HTTP/1.1\r\nContent-Length: 0\r\n\r\n",
        ),
        ("no version", "POST /v1/agents/x/run\r\n\r\n"),
        (
            "an unknown version",
            "POST /v1/agents/x/run HTTP/1.2\r\nHost: x\r\n\r\n",
        ),
        (
            "two spaces",
            "POST  /v1/agents/x/run HTTP/1.1\r\nHost: x\r\n\r\n",
        ),
    ] {
        let answer = send(&gateway, head.as_bytes()).await;
        assert!(answer.starts_with("HTTP/1.1 400 "), "{what}: {answer}");
    }
    let status = gateway.get_json("/v1/system/status").await;
    let rejected = &status["requests"]["turned_away"];
    assert!(rejected["ambiguous"].as_u64() >= Some(5), "{rejected}");
    assert!(rejected["unreadable"].as_u64() > Some(5), "{rejected}");
    assert_eq!(run(&gateway, "x", "hello").await.status, 200);
    assert_eq!(gateway.in_flight(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_request_with_content_length_and_chunks_closes_the_connection() {
    let backend = Backend::start().await;
    let gateway = gateway(&backend).await;
    let pipelined = format!("{START}Content-Length: 2\r\n\r\n{{}}");
    for before in ["", &pipelined] {
        for rest in LENGTH_AND_CHUNKS {
            let request = format!("{before}{START}{rest}{HIDDEN}");
            let answer = send(&gateway, request.as_bytes()).await;
            let answers = if before.is_empty() { 1 } else { 2 };
            assert_eq!(answer.matches("HTTP/1.1 200 ").count(), answers, "{answer}");
        }
    }
    let received = backend.received();
    assert!(!received.contains("hidden"), "{received}");
    assert!(!received.contains("content-length: 5"), "{received}");
}

#[tokio::test(start_paused = true)]
async fn unusual_but_valid_framing_is_normalized_when_forwarded() {
    for rest in UNUSUAL {
        let backend = Backend::start().await;
        let gateway = gateway(&backend).await;
        let request = format!("{START}Connection: close\r\n{rest}{HIDDEN}");
        let answer = send(&gateway, request.as_bytes()).await;
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        let received = backend.received();
        assert_eq!(
            received.matches("content-length: 5\r\n").count(),
            1,
            "{received}"
        );
        assert!(received.ends_with("\r\n\r\nhello"), "{received}");
    }
}

/// The gateway forwards valid chunks before it reads the invalid one, so the node has received a part of the request.
#[tokio::test(start_paused = true)]
async fn an_invalid_chunk_never_completes_the_forwarded_request() {
    let backend = Backend::start().await;
    let gateway = gateway(&backend).await;
    let mut stream = lab::connect(gateway.address()).await;
    let head = format!("{START}Transfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    eventually("the server has the first request", || {
        backend.received().contains("first")
    })
    .await;
    stream.write_all(b"zz\r\n").await.unwrap();
    drop(timeout(support::PATIENCE, stream.read_to_end(&mut Vec::new())).await);
    assert!(
        !backend.received().contains("0\r\n\r\n"),
        "{}",
        backend.received()
    );
    assert_eq!(gateway.in_flight(), 0);
}

/// Clients send an absolute URL to a proxy. The gateway forwards only its path and query.
#[tokio::test(start_paused = true)]
async fn the_host_in_an_absolute_request_target_is_not_forwarded() {
    let backend = Backend::start().await;
    let gateway = gateway(&backend).await;
    let request = "POST http://elsewhere.internal/v1/agents/x/run?a=b HTTP/1.1\r\nHost: y\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{}";
    let answer = send(&gateway, request.as_bytes()).await;
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    let received = backend.received();
    assert!(
        received.starts_with("POST /v1/agents/x/run?a=b HTTP/1.1\r\n"),
        "{received}"
    );
    assert!(!received.contains("elsewhere"), "{received}");
}
