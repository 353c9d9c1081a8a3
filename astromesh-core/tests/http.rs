//! The HTTP client and its connection pool, tested with servers that close connections or send invalid responses.

use astromesh_core::http::{
    CallError, Client, ConnectError, HttpError, Pool, PoolSettings, Reach, full, read_bounded,
};
use hyper::{Method, Request};
use maia::Url;
use serde_json::Value;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// A server that sends the next of `answers` for each request on a connection, and then closes it. The server expects to get
/// each request in one read.
async fn server(answers: &[&str]) -> (Url, Arc<AtomicUsize>) {
    let answers: Arc<[String]> = answers.iter().map(ToString::to_string).collect();
    let connections = Arc::new(AtomicUsize::new(0));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = Url::new(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
    let count = Arc::clone(&connections);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            count.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(answer(stream, Arc::clone(&answers)));
        }
    });
    (url, connections)
}

async fn answer(mut stream: TcpStream, answers: Arc<[String]>) {
    let mut request = [0; 64 * 1_024];
    for answer in answers.iter() {
        if stream.read(&mut request).await.unwrap_or(0) == 0 {
            return;
        }
        stream.write_all(answer.as_bytes()).await.unwrap();
    }
}

fn ok(body: &str) -> String {
    format!(
        "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
}

/// A URL without a server.
async fn unused_url() -> Url {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    Url::new(&format!("http://{}", listener.local_addr().unwrap())).unwrap()
}

fn pool() -> Pool {
    Pool::new(PoolSettings::new(Reach::Anywhere))
}

fn post(body: &str) -> Request<astromesh_core::http::Body> {
    let mut request = Request::new(full(body.to_owned()));
    *request.method_mut() = Method::POST;
    request
}

#[tokio::test]
async fn a_connection_is_reused_when_its_response_was_read() {
    let (url, connections) = server(&[&ok("one"), &ok("two"), &ok("three")]).await;
    let pool = pool();
    for expected in ["one", "two", "three"] {
        let answer = pool.send(&url, post("x")).await.unwrap();
        assert_eq!(
            read_bounded(answer.into_body(), 100).await.unwrap(),
            expected
        );
    }
    assert_eq!(connections.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn requests_succeed_when_the_server_has_closed_the_idle_connection() {
    let (url, connections) = server(&[&ok("one")]).await;
    let pool = pool();
    for _ in 0..3 {
        let answer = pool.send(&url, post("x")).await.unwrap();
        assert_eq!(read_bounded(answer.into_body(), 100).await.unwrap(), "one");
        // The server closes the connection after its response. Wait until the pool can see this.
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(connections.load(Ordering::Relaxed), 3);
}

/// The server reads the second request on a connection and closes the connection without a response.
#[tokio::test]
async fn a_request_can_be_retried_when_the_server_closed_its_connection() {
    let (url, connections) = server(&[&ok("one"), ""]).await;
    let pool = pool();
    let answer = pool.send(&url, post("x")).await.unwrap();
    assert_eq!(read_bounded(answer.into_body(), 100).await.unwrap(), "one");
    let error = pool.send(&url, post("x")).await.unwrap_err();
    assert!(error.is_closed(), "{error:?}");
    let (head, body) = post("x").into_parts();
    let answer = pool.send_parts(&url, &head, body, true).await.unwrap();
    assert_eq!(read_bounded(answer.into_body(), 100).await.unwrap(), "one");
    assert_eq!(connections.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn after_a_refused_connection_the_request_was_not_sent() {
    let error = pool().send(&unused_url().await, post("hello")).await;
    let Err(HttpError::NotSent(cause)) = error else {
        panic!("expected a refused connection: {error:?}");
    };
    assert!(matches!(cause, ConnectError::Refused { .. }), "{cause}");
}

#[tokio::test]
async fn a_closed_connection_leaves_the_outcome_unknown() {
    let (url, _) = server(&[""]).await;
    let outcome = pool().send(&url, post("hello")).await;
    assert!(matches!(outcome, Err(HttpError::Broken { .. })));
}

#[tokio::test]
async fn dropping_an_unread_response_closes_its_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = Url::new(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
    let pool = Pool::new(PoolSettings {
        idle_timeout: Duration::from_secs(3_600),
        ..PoolSettings::new(Reach::Anywhere)
    });
    let sending = tokio::spawn({
        let (pool, url) = (pool.clone(), url.clone());
        async move { pool.send(&url, post("x")).await.unwrap() }
    });
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut buffer = [0; 1_024];
    assert!(stream.read(&mut buffer).await.unwrap() > 0);
    stream
        .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\nbegin")
        .await
        .unwrap();
    drop(sending.await.unwrap());
    let read = tokio::time::timeout(Duration::from_secs(20), stream.read(&mut buffer)).await;
    assert_eq!(read.expect("the connection is closed").unwrap_or(0), 0);
}

#[tokio::test]
async fn the_client_has_a_different_error_for_each_failure() {
    let client = Client::new(Duration::from_millis(300));
    let error_from = |url: Url| {
        let client = client.clone();
        async move { client.get::<Value>(&url, "/x").await.unwrap_err() }
    };
    let error = error_from(unused_url().await).await;
    assert!(matches!(error, CallError::NotReachable(_)), "{error}");
    assert!(error.to_string().contains("connection refused"), "{error}");

    let (url, _) =
        server(&["HTTP/1.1 404 Not Found\r\ncontent-length: 18\r\n\r\n{\"detail\":\"none!\"}"])
            .await;
    let error = error_from(url).await;
    assert!(
        matches!(&error, CallError::Status { status, detail, .. } if *status == 404 && detail == "none!"),
        "{error}"
    );

    let (url, _) = server(&[&ok("not json")]).await;
    assert!(matches!(error_from(url).await, CallError::Unusable { .. }));

    let (url, _) = server(&[""]).await;
    assert!(matches!(error_from(url).await, CallError::Broken { .. }));

    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = Url::new(&format!("http://{}", silent.local_addr().unwrap())).unwrap();
    assert!(matches!(error_from(url).await, CallError::TimedOut { .. }));

    let (url, _) = server(&[&ok("{\"a\":1}")]).await;
    let answer: Value = client
        .post(&url, "/x", &serde_json::json!({"b": 2}))
        .await
        .unwrap();
    assert_eq!(answer["a"], 1);
}

/// The connection must be closed even if this server gets no other request.
#[tokio::test]
async fn an_idle_connection_is_closed_without_further_requests_to_its_server() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let idle_url = Url::new(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
    let closed = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        assert!(stream.read(&mut [0; 1_024]).await.unwrap() > 0);
        stream.write_all(ok("one").as_bytes()).await.unwrap();
        while stream.read(&mut [0; 1_024]).await.unwrap() > 0 {}
    });
    let pool = Pool::new(PoolSettings {
        idle_timeout: Duration::from_millis(50),
        ..PoolSettings::new(Reach::Anywhere)
    });
    let answer = pool.send(&idle_url, post("x")).await.unwrap();
    assert_eq!(read_bounded(answer.into_body(), 100).await.unwrap(), "one");
    let others = async {
        while !closed.is_finished() {
            let (url, _) = server(&[&ok("other")]).await;
            let answer = pool.send(&url, post("x")).await.unwrap();
            read_bounded(answer.into_body(), 100).await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), others)
        .await
        .unwrap();
}
