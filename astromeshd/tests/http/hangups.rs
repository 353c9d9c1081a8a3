//! Clients that disconnect at any time: the forwarded request is cancelled, and nothing stays in flight.

use crate::support::{PATIENCE, TestNode, eventually};
use astromeshd::Daemon;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

/// Requests of clients: one is complete, two lack a part of the body, and one has an invalid chunk.
const COMPLETE: &str = "POST /v1/agents/x/run HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}";
const INCOMPLETE: &str = "POST /v1/agents/x/run HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n{";
const INCOMPLETE_CHUNKS: &str =
    "POST /v1/agents/x/run HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n{\r\n";
const INVALID_CHUNK: &str = "POST /v1/agents/x/run HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n{\r\nzz\r\n";

/// How a node responds to a request.
#[derive(Clone, Copy)]
enum Behavior {
    Silent,
    AnswersLate,
    Stalls,
    Streams,
    Disconnects,
}

/// Starts a node with this behavior. Also returns the number of its open connections.
async fn node(behavior: Behavior) -> (String, Arc<AtomicUsize>) {
    let listener = lab::listen();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let open = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&open);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            count.fetch_add(1, Ordering::SeqCst);
            let count = Arc::clone(&count);
            tokio::spawn(async move {
                serve(stream, behavior).await;
                count.fetch_sub(1, Ordering::SeqCst);
            });
        }
    });
    (url, open)
}

async fn serve(mut stream: TcpStream, behavior: Behavior) {
    let mut buffer = [0; 4_096];
    let first = stream.read(&mut buffer).await;
    if !matches!(first, Ok(1..)) || matches!(behavior, Behavior::Disconnects) {
        return;
    }
    if matches!(behavior, Behavior::AnswersLate) {
        sleep(Duration::from_millis(500)).await;
        let answer = "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhello";
        drop(stream.write_all(answer.as_bytes()).await);
    } else if !matches!(behavior, Behavior::Silent) {
        let head = "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n";
        drop(stream.write_all(head.as_bytes()).await);
        while stream.write_all(b"9\r\ndata: 1\n\n\r\n").await.is_ok() {
            if matches!(behavior, Behavior::Stalls) {
                break;
            }
            let read = timeout(Duration::from_millis(5), stream.read(&mut buffer)).await;
            if let Ok(Ok(0) | Err(_)) = read {
                return;
            }
        }
    }
    while let Ok(1..) = stream.read(&mut buffer).await {}
}

async fn gateway(threads: usize, url: &str) -> Daemon {
    limited(threads, url, "").await
}

async fn limited(threads: usize, url: &str, limits: &str) -> Daemon {
    TestNode::new("gateway")
        .api(&format!("threads: {threads}"))
        .services("agents: false")
        .peer("a", url)
        .limits(limits)
        .start()
        .await
}

#[tokio::test(start_paused = true)]
async fn a_forwarded_request_is_cancelled_when_the_client_disconnects() {
    for behavior in [Behavior::Silent, Behavior::Streams] {
        let (url, open) = node(behavior).await;
        let gateway = gateway(1, &url).await;
        let mut client = lab::connect(gateway.address()).await;
        client.write_all(COMPLETE.as_bytes()).await.unwrap();
        eventually("the node has a connection", || {
            open.load(Ordering::SeqCst) == 1
        })
        .await;
        if matches!(behavior, Behavior::Streams) {
            let mut head = vec![0; 4_096];
            let read = timeout(PATIENCE, client.read(&mut head))
                .await
                .unwrap()
                .unwrap();
            let head = String::from_utf8_lossy(&head[..read]).to_ascii_lowercase();
            assert!(head.contains("x-accel-buffering: no"), "{head}");
        }
        assert_eq!(gateway.in_flight(), 1);
        drop(client);
        let disconnected = Instant::now();
        eventually("the connection to the node is closed", || {
            open.load(Ordering::SeqCst) == 0
        })
        .await;
        assert!(
            disconnected.elapsed() < Duration::from_secs(8),
            "{:?}",
            disconnected.elapsed()
        );
        eventually("no request is in flight", || gateway.in_flight() == 0).await;
    }
}

/// An editor cancels its request for a completion at each key.
#[tokio::test(start_paused = true)]
async fn a_request_that_is_cancelled_soon_ends_at_once() {
    let (url, open) = node(Behavior::Silent).await;
    let gateway = gateway(1, &url).await;
    let mut client = lab::connect(gateway.address()).await;
    client.write_all(COMPLETE.as_bytes()).await.unwrap();
    sleep(Duration::from_millis(150)).await;
    assert_eq!(gateway.in_flight(), 1);
    drop(client);
    sleep(Duration::from_millis(100)).await;
    assert_eq!((gateway.in_flight(), open.load(Ordering::SeqCst)), (0, 0));
}

/// `printf … | nc` half-closes its connection.
#[tokio::test(start_paused = true)]
async fn a_half_closed_client_gets_its_answer() {
    let (url, _) = node(Behavior::AnswersLate).await;
    let gateway = gateway(1, &url).await;
    let mut client = lab::connect(gateway.address()).await;
    client.write_all(COMPLETE.as_bytes()).await.unwrap();
    client.shutdown().await.unwrap();
    let mut answer = String::new();
    // The gateway closes the connection after the answer, which takes half a second.
    let read = timeout(Duration::from_secs(1), client.read_to_string(&mut answer)).await;
    read.unwrap().unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    assert!(answer.ends_with("hello"), "{answer}");
}

#[tokio::test(start_paused = true)]
async fn a_stream_to_a_half_closed_client_continues_until_it_disconnects() {
    let (url, open) = node(Behavior::Streams).await;
    let gateway = gateway(1, &url).await;
    let mut client = lab::connect(gateway.address()).await;
    client.write_all(COMPLETE.as_bytes()).await.unwrap();
    client.shutdown().await.unwrap();
    let (began, mut buffer) = (Instant::now(), vec![0; 64 * 1_024]);
    while began.elapsed() < Duration::from_secs(6) {
        let read = timeout(PATIENCE, client.read(&mut buffer)).await;
        assert!(read.unwrap().unwrap() > 0, "after {:?}", began.elapsed());
    }
    drop(client);
    eventually("the connection to the node is closed", || {
        open.load(Ordering::SeqCst) == 0
    })
    .await;
}

/// The test sends up to 1,000 requests. `benches` has a test with a million.
#[tokio::test]
async fn no_request_stays_in_flight_after_its_connection_ends() {
    for threads in [1, 2] {
        for behavior in [Behavior::Silent, Behavior::Streams, Behavior::Disconnects] {
            let (url, open) = node(behavior).await;
            let gateway = gateway(threads, &url).await;
            for number in 0..lab::search_size(48, 160_u64) {
                let request =
                    [COMPLETE, INCOMPLETE, INCOMPLETE_CHUNKS, INVALID_CHUNK][number as usize % 4];
                let Ok(mut client) = TcpStream::connect(gateway.address()).await else {
                    continue;
                };
                drop(client.write_all(request.as_bytes()).await);
                sleep(Duration::from_micros(number * 37 % 2_000)).await;
                if number % 3 == 0 {
                    let mut buffer = [0; 256];
                    drop(timeout(Duration::from_millis(2), client.read(&mut buffer)).await);
                }
            }
            eventually("no request is in flight", || gateway.in_flight() == 0).await;
            eventually("all connections to the node are closed", || {
                open.load(Ordering::SeqCst) == 0
            })
            .await;
        }
    }
}

/// Sends a request, and returns everything that the gateway sends until it closes the connection.
async fn raw_answer(gateway: &Daemon) -> String {
    let mut client = lab::connect(gateway.address()).await;
    let request = COMPLETE.replace("Host: x", "Host: x\r\nConnection: close");
    client.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    drop(
        timeout(PATIENCE, client.read_to_end(&mut answer))
            .await
            .expect("the connection closes"),
    );
    String::from_utf8_lossy(&answer).into_owned()
}

#[tokio::test(start_paused = true)]
async fn an_answer_has_first_byte_idle_and_total_timeouts() {
    let (silent, open) = node(Behavior::Silent).await;
    let gateway = limited(1, &silent, "node_first_byte_timeout: 200ms").await;
    let answer = raw_answer(&gateway).await;
    assert!(answer.starts_with("HTTP/1.1 504 "), "{answer}");
    assert!(answer.contains("outcome is unknown"), "{answer}");
    eventually("the connection to the node is closed", || {
        open.load(Ordering::SeqCst) == 0
    })
    .await;

    let (stalling, _) = node(Behavior::Stalls).await;
    let gateway = limited(1, &stalling, "node_idle_timeout: 200ms").await;
    let answer = raw_answer(&gateway).await;
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    assert!(
        answer.contains("data: 1") && !answer.ends_with("0\r\n\r\n"),
        "{answer}"
    );

    let (streaming, open) = node(Behavior::Streams).await;
    let gateway = limited(1, &streaming, "node_answer_timeout: 300ms").await;
    let answer = raw_answer(&gateway).await;
    assert!(answer.matches("data: 1").count() > 1, "{answer}");
    assert!(!answer.ends_with("0\r\n\r\n"), "{answer}");
    eventually("the connection to the node is closed", || {
        open.load(Ordering::SeqCst) == 0
    })
    .await;
    eventually("no request is in flight", || gateway.in_flight() == 0).await;
}
