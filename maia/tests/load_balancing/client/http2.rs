//! One call with HTTP/2 does not stop the others to the same member.

use super::servers::{Error, Handler, Reply, channel, member, read, text};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::{Request, Response, Version};
use maia::key::{Key, Keys};
use maia::{Client, Mesh};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;
use wait::{PATIENCE, eventually};

/// More than the window of a stream in either direction.
const LARGE: usize = 3 * 1_024 * 1_024;

/// A member, and the number of requests that it has got.
async fn start(keys: Option<&Keys>) -> (Mesh, Arc<AtomicUsize>) {
    let (mesh, listener) = member("ana", None, keys).await;
    let calls = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&calls);
    let respond = move |request: Request<Incoming>| {
        counter.fetch_add(1, Ordering::Relaxed);
        async move {
            match request.uri().path() {
                "/download" => Reply::Ok(text("x".repeat(LARGE))),
                "/echo" => {
                    let body = request.into_body().map_err(Error::from);
                    Ok(Response::new(body.boxed_unsync()))
                }
                "/wait" => std::future::pending().await,
                _ => {
                    let body = request.collect().await?.to_bytes();
                    Ok(text(body.len().to_string()))
                }
            }
        }
    };
    tokio::spawn(mesh.serve_with(listener, Handler(respond)));
    (mesh, calls)
}

fn post<B>(path: &str, body: B) -> Request<B> {
    let request = Request::post(path).version(Version::HTTP_2);
    request.body(body).expect("valid")
}

fn large() -> Full<Bytes> {
    vec![b'x'; LARGE].into()
}

/// Sends a large body to the member and back.
async fn assert_works(client: &Client) {
    let echo = async { read(client.send(post("/echo", large())).await).await };
    let echo = timeout(PATIENCE, echo).await.expect("it is not blocked");
    assert_eq!(echo.len(), LARGE);
}

#[tokio::test]
async fn unread_responses_do_not_stop_other_calls() {
    let (mesh, _) = start(None).await;
    let (client, mut unread) = (mesh.client("ana"), Vec::new());
    for _ in 0..4 {
        let response = client.send(post("/download", String::new())).await;
        unread.push(response.expect("it begins"));
    }
    assert_works(&client).await;
}

#[tokio::test]
async fn unread_uploads_do_not_stop_other_calls() {
    for keys in [None, Some(Key::generate().into())] {
        let (mesh, calls) = start(keys.as_ref()).await;
        // Uploads that time out would free the connection.
        let client = mesh.client("ana").timeout(Duration::MAX);
        let mut uploads = JoinSet::new();
        for _ in 0..8 {
            uploads.spawn(client.send(post("/wait", large())));
        }
        eventually("all wait", || calls.load(Ordering::Relaxed) == 8).await;
        assert_works(&client).await;
    }
}

#[tokio::test]
async fn open_streams_do_not_stop_other_calls() {
    let (mesh, _) = start(None).await;
    let (client, mut open) = (mesh.client("ana"), Vec::new());
    for _ in 0..450 {
        let (upload, body) = channel();
        let response = client.send(post("/echo", body)).await;
        open.push((upload, response.expect("it begins")));
    }
    assert_works(&client).await;
}
