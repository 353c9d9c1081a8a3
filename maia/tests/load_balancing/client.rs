//! The client, with servers on loopback.

mod ejection;
mod grpc;
mod http2;
mod in_a_mesh;
mod late_binding;
mod retries;
mod runtimes;
pub(crate) mod servers;

use http_body_util::BodyExt;
use hyper::body::Frame;
use hyper::{HeaderMap, Request, Response, StatusCode, Version};
use maia::selector::BoundedAffinity;
use maia::tokio::{AffinityKey, SendErrorKind, Verdict};
use servers::{Behaviour, Servers, channel, get, post, read, responder};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn a_member_gets_the_path_the_headers_and_the_body() {
    let servers = Servers::start(&[Behaviour::Describes]).await;
    let request = Request::put("https://elsewhere/a/b?c=d").header("x-trace", "7");
    let request = request.body(String::from("text")).expect("valid");
    let response = servers.client().send(request).await.expect("a response");
    let host = response.body().member().url().as_str()[7..].to_owned();
    let text = response.collect().await.expect("it is whole").to_bytes();
    assert_eq!(text, format!("PUT /a/b?c=d {host} 7 text"));
}

#[tokio::test(start_paused = true)]
async fn bodies_stream_in_both_directions_beyond_the_timeout() {
    for version in [Version::HTTP_11, Version::HTTP_2] {
        let servers = Servers::start(&[Behaviour::Echoes]).await;
        let (upload, body) = channel();
        let request = Request::post("/").version(version).body(body);
        let send = |frame| upload.send(Ok(frame)).expect("it is read");
        send(Frame::data("first".into()));
        let client = servers.client().timeout(SECOND);
        let response = client.send(request.expect("valid")).await;
        let response = response.expect("it begins before the request ends");
        assert_eq!(response.version(), version);
        let mut download = response.into_body();
        let mut next = async || download.frame().await.expect("a frame").expect("no error");
        assert_eq!(next().await.into_data().expect("data"), "first");
        sleep(2 * SECOND).await;
        send(Frame::data("second".into()));
        assert_eq!(next().await.into_data().expect("data"), "second");
        if version == Version::HTTP_2 {
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", 0.into());
            send(Frame::trailers(trailers.clone()));
            assert_eq!(next().await.trailers_ref(), Some(&trailers));
        }
    }
}

/// Sends `at_once` requests, reads their responses, and pauses.
async fn burst(client: &maia::Client, version: Version, at_once: usize, pause: Duration) {
    let mut requests = tokio::task::JoinSet::new();
    for _ in 0..at_once {
        let mut request = post("job");
        *request.version_mut() = version;
        let response = client.send(request);
        requests.spawn(async { read(response.await).await });
    }
    assert_eq!(requests.join_all().await, vec!["job"; at_once]);
    sleep(pause).await;
}

#[tokio::test(start_paused = true)]
async fn idle_connections_are_used_again_for_four_seconds() {
    let servers = Servers::start(&[Behaviour::Echoes]).await;
    let client = servers.client();
    for (pause, connections) in [(3, 5), (5, 5), (0, 10)] {
        burst(&client, Version::HTTP_11, 5, pause * SECOND).await;
        assert_eq!(servers.connections(), connections);
    }
}

#[tokio::test(start_paused = true)]
async fn requests_with_http2_share_one_connection() {
    let servers = Servers::start(&[Behaviour::Echoes]).await;
    let client = servers.client();
    for _ in 0..2 {
        burst(&client, Version::HTTP_2, 5, SECOND).await;
    }
    assert_eq!(servers.connections(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_the_server_has_closed_is_replaced() {
    for version in [Version::HTTP_11, Version::HTTP_2] {
        let servers = Servers::start(&[Behaviour::Closes]).await;
        let client = servers.client();
        for _ in 0..3 {
            burst(&client, version, 1, SECOND / 10).await;
        }
        assert_eq!(servers.connections(), 3);
    }
}

#[tokio::test(start_paused = true)]
async fn the_timeout_covers_all_attempts() {
    let servers = Servers::start(&[Behaviour::Hangs; 3]).await;
    let client = servers.client().timeout(3 * SECOND);
    let start = Instant::now();
    let error = client.attempt_timeout(2 * SECOND).send(get()).await;
    let error = error.expect_err("no member responds");
    assert_eq!(
        (start.elapsed().as_secs(), servers.calls()),
        (3, vec![1, 1, 0])
    );
    assert_eq!(
        (error.kind(), error.may_have_run()),
        (SendErrorKind::Timeout, true)
    );
    let text = error.to_string();
    assert!(
        text.starts_with("no response from s1 at http://127.0.0.1:"),
        "{text}"
    );
    assert!(text.ends_with("the timeout of 3s has passed"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn the_default_timeout_is_thirty_seconds() {
    let servers = Servers::start(&[Behaviour::Hangs]).await;
    let start = Instant::now();
    let error = servers.client().send(post("")).await.expect_err("it hangs");
    assert_eq!(
        (error.kind(), start.elapsed().as_secs()),
        (SendErrorKind::Timeout, 30)
    );
}

#[tokio::test(start_paused = true)]
async fn the_longest_timeout_is_valid() {
    let servers = Servers::start(&[Behaviour::Echoes]).await;
    let client = servers.client().timeout(Duration::MAX);
    let response = client.attempt_timeout(Duration::MAX).send(get()).await;
    assert_eq!(responder(response), "s0");
}

#[tokio::test(start_paused = true)]
async fn a_request_that_cannot_be_sent_says_why() {
    let servers = Servers::start(&[Behaviour::Echoes]).await;
    let failure = async |service, request| {
        let client = maia::Client::new(servers.balancer(), service);
        let error = client.send(request).await.expect_err("it is not sent");
        assert!(!error.may_have_run());
        (error.kind(), error.to_string())
    };
    let text = "the request was not sent: no member offers the service \"other\"";
    assert_eq!(
        failure("other", get()).await,
        (SendErrorKind::NoMember, text.into())
    );
    let (kind, text) = failure("no name", get()).await;
    assert!(
        kind == SendErrorKind::NoMember && text.contains("is not valid"),
        "{text}"
    );
    let mut request = get();
    *request.version_mut() = Version::HTTP_3;
    assert_eq!(
        failure("work", request).await.0,
        SendErrorKind::InvalidRequest
    );
    assert_eq!(servers.calls(), [0]);
}

#[tokio::test(start_paused = true)]
async fn a_request_body_that_fails_does_not_count_against_the_member() {
    for version in [Version::HTTP_11, Version::HTTP_2] {
        let servers = Servers::start(&[Behaviour::Describes; 2]).await;
        let (client, (upload, body)) = (servers.client().idempotent(), channel());
        upload.send(Ok(Frame::data("half".into()))).expect("open");
        upload.send(Err("the disk broke".into())).expect("open");
        let request = Request::post("/").version(version).body(body);
        let error = client.send(request.expect("valid")).await;
        let error = error.expect_err("half a body is no body");
        assert_eq!(error.kind(), SendErrorKind::RequestBody);
        assert!(error.to_string().ends_with("the disk broke"), "{error}");
        assert_eq!(responder(client.send(get()).await), "s0");
        assert_eq!(servers.calls()[1], 0);
    }
}

/// A sharded cache responds with 404 to a miss, and a new member has only misses.
#[tokio::test(start_paused = true)]
async fn a_cold_cache_keeps_its_keys() {
    let (warm, cold) = (Behaviour::Echoes, Behaviour::Responds(404));
    let servers = Servers::start(&[warm, warm, cold]).await;
    let cache = maia::Client::new(servers.balancer(), "work").classify(|head| match head.status {
        StatusCode::NOT_FOUND => Verdict::Success,
        _ => Verdict::of(head),
    });
    for key in (0..300).map(|number| format!("key-{number}")) {
        let idle = servers.balancer();
        let owner = idle.choose_service("work").for_key(&key).next().await;
        let mut request = get();
        request.extensions_mut().insert(AffinityKey::new(key));
        let owner = owner.expect("a member").name().to_string();
        assert_eq!(responder(cache.send(request).await), owner);
    }
    assert!(servers.calls()[2] > 70, "{:?}", servers.calls());
}

#[tokio::test(start_paused = true)]
async fn affinity_without_a_limit_keeps_a_key_on_one_member() {
    let servers = Servers::start(&[Behaviour::Echoes; 3]).await;
    let unlimited = BoundedAffinity::new(f32::INFINITY, f32::INFINITY);
    let (client, mut members) = (servers.client().selector(unlimited), BTreeSet::new());
    for _ in 0..30 {
        let mut request = get();
        request
            .extensions_mut()
            .insert(AffinityKey::new("tenant-7"));
        members.insert(responder(client.send(request).await));
    }
    assert_eq!(members.len(), 1, "{members:?}");
}

#[test]
fn the_code_of_a_grpc_call_counts_instead_of_its_status() {
    let verdict = |code: u32| {
        let response = Response::builder().version(Version::HTTP_2);
        let response = response.header("grpc-status", code).body(());
        Verdict::of(&response.expect("valid").into_parts().0)
    };
    let (ok, not_found, unavailable) = (0, 5, 14);
    assert_eq!(
        [ok, not_found, unavailable].map(verdict),
        [Verdict::Success, Verdict::Rejected, Verdict::Failure]
    );
}
