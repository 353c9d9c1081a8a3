//! Timeouts and size limits of one connection, and graceful shutdown.

use crate::support;
use crate::support::{TestNode, eventually, get};
use astromeshd::Daemon;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

const SHORT_TIMEOUT: Duration = Duration::from_millis(300);

async fn start_with_short_timeouts() -> Daemon {
    let mut settings = TestNode::new("solo").settings();
    settings.limits.first_byte_timeout = SHORT_TIMEOUT;
    settings.limits.headers_timeout = SHORT_TIMEOUT;
    settings.limits.body_timeout = SHORT_TIMEOUT;
    settings.limits.idle_timeout = SHORT_TIMEOUT;
    Daemon::start(settings).await.unwrap()
}

/// Everything that the node sends until it closes the connection.
async fn read_until_closed(stream: &mut TcpStream) -> String {
    let mut received = Vec::new();
    let began = Instant::now();
    // A connection reset counts as closed.
    drop(
        tokio::time::timeout(support::PATIENCE, stream.read_to_end(&mut received))
            .await
            .unwrap(),
    );
    assert!(began.elapsed() < Duration::from_secs(10), "closed too late");
    String::from_utf8(received).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_connection_without_a_request_is_closed() {
    let daemon = start_with_short_timeouts().await;
    let mut stream = lab::connect(daemon.address()).await;
    assert_eq!(read_until_closed(&mut stream).await, "");
}

#[tokio::test(start_paused = true)]
async fn incomplete_headers_time_out() {
    let daemon = start_with_short_timeouts().await;
    let mut stream = lab::connect(daemon.address()).await;
    stream
        .write_all(b"GET /healthz HTTP/1.1\r\nhost:")
        .await
        .unwrap();
    let (mut read, mut write) = stream.into_split();
    // Single bytes do not extend the timeout.
    let drip = tokio::spawn(async move {
        while write.write_all(b" x").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    let mut received = Vec::new();
    drop(
        tokio::time::timeout(support::PATIENCE, read.read_to_end(&mut received))
            .await
            .unwrap(),
    );
    assert!(!String::from_utf8(received).unwrap().contains("200"));
    drip.abort();
}

/// A slow upload must not block complete requests.
#[tokio::test(start_paused = true)]
async fn an_upload_takes_no_slot_before_it_is_complete() {
    let mut settings = TestNode::new("solo").settings();
    (
        settings.limits.concurrent_requests,
        settings.limits.queued_requests,
    ) = (1, 0);
    let daemon = Daemon::start(settings).await.unwrap();
    let mut slow = lab::connect(daemon.address()).await;
    let head = "POST /v1/agents/echo/run HTTP/1.1\r\nhost: x\r\ncontent-length: 60000\r\n\r\n{";
    slow.write_all(head.as_bytes()).await.unwrap();
    // The node can read the two requests in any order, so the test repeats the second one.
    for _ in 0..20 {
        let answer = support::run(&daemon, "echo", "hello").await;
        assert_eq!(answer.status.as_u16(), 200);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_body_times_out() {
    let daemon = start_with_short_timeouts().await;
    for path in ["/v1/agents/echo/run"] {
        let mut stream = lab::connect(daemon.address()).await;
        let head = format!("POST {path} HTTP/1.1\r\nhost: x\r\ncontent-length: 100\r\n\r\n{{");
        stream.write_all(head.as_bytes()).await.unwrap();
        assert!(
            read_until_closed(&mut stream)
                .await
                .starts_with("HTTP/1.1 408"),
            "{path}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_is_closed_and_a_used_one_is_not() {
    let daemon = start_with_short_timeouts().await;
    let mut stream = lab::connect(daemon.address()).await;
    let mut buffer = [0; 4_096];
    // The connection is used for twice the idle timeout.
    for _ in 0..10 {
        let request = b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n";
        stream.write_all(request).await.unwrap();
        let read = stream.read(&mut buffer).await.unwrap();
        assert!(buffer[..read].starts_with(b"HTTP/1.1 200"), "closed in use");
        tokio::time::sleep(SHORT_TIMEOUT / 5).await;
    }
    assert_eq!(read_until_closed(&mut stream).await, "");
}

#[tokio::test(start_paused = true)]
async fn too_many_or_too_long_headers_are_rejected() {
    let daemon = support::start_node("solo", "").await;
    let many = (0..70).map(|n| format!("x-{n}: 1\r\n")).collect::<String>();
    let long = format!("x-long: {}\r\n", "x".repeat(17 * 1_024));
    for extra in [many, long] {
        let mut stream = lab::connect(daemon.address()).await;
        let head = format!("GET /healthz HTTP/1.1\r\nhost: x\r\n{extra}\r\n");
        drop(stream.write_all(head.as_bytes()).await);
        assert!(
            read_until_closed(&mut stream)
                .await
                .starts_with("HTTP/1.1 431")
        );
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_requests_are_rejected_or_dropped() {
    let daemon = support::start_node("solo", "").await;
    for request in [
        &b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"[..],
        b"GET\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        b"GET /healthz HTTP/9.9\r\n\r\n",
    ] {
        let mut stream = lab::connect(daemon.address()).await;
        drop(stream.write_all(request).await);
        drop(stream.shutdown().await);
        let answer = read_until_closed(&mut stream).await;
        assert!(
            answer.is_empty() || answer.starts_with("HTTP/1.1 4"),
            "{answer}"
        );
    }
    assert_eq!(get(&daemon, "/healthz").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_requests_in_flight() {
    let daemon = support::start_node("solo", "").await;
    let mut stream = lab::connect(daemon.address()).await;
    stream
        .write_all(
            b"POST /v1/agents/echo/run HTTP/1.1\r\nhost: x\r\ncontent-length: 17\r\n\r\n{\"query\"",
        )
        .await
        .unwrap();
    eventually("the request is in flight", || daemon.in_flight() == 1).await;
    let stopping = tokio::spawn(daemon.stop());
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(!stopping.is_finished());
    stream.write_all(b":\"hello\"}").await.unwrap();
    let answer = read_until_closed(&mut stream).await;
    assert!(
        answer.starts_with("HTTP/1.1 200") && answer.contains("connection: close"),
        "{answer}"
    );
    stopping.await.unwrap();
}

/// `/proc/self/net/tcp` shows the active timer of each connection: 2 is keepalive.
#[tokio::test(start_paused = true)]
async fn tcp_keepalive_is_enabled_on_connections() {
    let daemon = support::start_node("solo", "").await;
    let mut stream = lab::connect(daemon.address()).await;
    let call = b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n";
    stream.write_all(call).await.unwrap();
    let read = stream.read(&mut [0; 4_096]).await.unwrap();
    assert!(read > 0);
    let (ours, theirs) = (daemon.address().port(), stream.local_addr().unwrap().port());
    let ends = format!(":{ours:04X} 0100007F:{theirs:04X}");
    let has_keepalive = || {
        let table = std::fs::read_to_string("/proc/self/net/tcp").unwrap();
        let row = table
            .lines()
            .find(|row| row.contains(&ends))
            .unwrap()
            .to_owned();
        row.split_whitespace().nth(5).unwrap().starts_with("02:")
    };
    eventually("the keepalive timer is active", has_keepalive).await;
}

#[tokio::test(start_paused = true)]
async fn at_the_limit_of_connections_an_idle_one_is_closed_before_a_new_one() {
    const CHECK: &[u8] = b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n";
    async fn is_answered(stream: &mut TcpStream) -> bool {
        stream.write_all(CHECK).await.is_ok()
            && matches!(stream.read(&mut [0; 4_096]).await, Ok(1..))
    }
    let mut settings = TestNode::new("solo").settings();
    settings.limits.connections = 8;
    let daemon = Daemon::start(settings).await.unwrap();
    let mut idle = Vec::new();
    for _ in 0..7 {
        let mut stream = lab::connect(daemon.address()).await;
        assert!(is_answered(&mut stream).await);
        idle.push(stream);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let mut unused = lab::connect(daemon.address()).await;
    tokio::time::sleep(Duration::from_millis(1_500)).await;

    let mut new = Vec::new();
    for _ in 0..4 {
        new.push(lab::connect(daemon.address()).await);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    for stream in &mut new {
        assert!(is_answered(stream).await);
    }
    assert!(!is_answered(&mut unused).await, "it has had its time");
    for (number, stream) in idle.iter_mut().enumerate() {
        assert_eq!(is_answered(stream).await, number >= 3, "{number}");
    }
}
