//! Which requests the client sends to a second member.

use super::SECOND;
use super::servers::Behaviour::{
    Breaks, Echoes, Hangs, RefusesConnections, RefusesStreams, Responds,
};
use super::servers::{Servers, channel, get, post, read, responder};
use http_body_util::BodyExt;
use hyper::body::Frame;
use hyper::{Method, Request, StatusCode, Version};
use maia::tokio::{Idempotent, SendErrorKind, Verdict};

const VERSIONS: [Version; 2] = [Version::HTTP_11, Version::HTTP_2];

fn request(method: &Method, version: Version) -> Request<String> {
    let request = Request::builder().method(method).version(version);
    let body = if method.is_safe() { "" } else { "job" };
    request.body(body.to_owned()).expect("valid")
}

#[tokio::test(start_paused = true)]
async fn a_request_that_no_member_has_got_is_retried() {
    for version in VERSIONS {
        let servers = Servers::start(&[RefusesConnections, Echoes]).await;
        let client = servers.client().replay_limit(0);
        assert_eq!(
            read(client.send(request(&Method::POST, version)).await).await,
            "job"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_no_member_has_got_uses_up_no_retry() {
    let refuses = RefusesConnections;
    let servers = Servers::start(&[refuses, refuses, refuses, Echoes]).await;
    let response = servers.client().retries(0).send(post("job")).await;
    assert_eq!(responder(response), "s3");
}

#[tokio::test(start_paused = true)]
async fn a_request_that_no_member_has_got_needs_no_retry_budget() {
    let servers = Servers::start(&[RefusesConnections, Echoes]).await;
    let (client, mut burst) = (servers.client(), tokio::task::JoinSet::new());
    for _ in 0..300 {
        burst.spawn(client.send(request(&Method::POST, Version::HTTP_2)));
    }
    let responses = burst.join_all().await;
    assert_eq!(responses.iter().filter(|it| it.is_ok()).count(), 300);
}

#[tokio::test(start_paused = true)]
async fn a_refused_stream_is_retried() {
    let servers = Servers::start(&[RefusesStreams, Echoes]).await;
    let response = servers
        .client()
        .send(request(&Method::POST, Version::HTTP_2));
    assert_eq!(read(response.await).await, "job");
    assert_eq!(servers.calls(), [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_request_that_may_have_run_is_retried_only_if_it_may_run_twice() {
    let cases = [
        (Method::POST, "", 0),
        (Method::PUT, "", 0),
        (Method::DELETE, "", 0),
        (Method::GET, "", 1),
        (Method::POST, "the request says so", 1),
        (Method::POST, "the client says so", 1),
    ];
    for fault in [Breaks, Responds(503), Hangs] {
        for version in VERSIONS {
            for (method, idempotent, retries) in &cases {
                let servers = Servers::start(&[fault, Echoes]).await;
                let mut client = servers.client().attempt_timeout(SECOND / 5);
                let mut request = request(method, version);
                let body = request.body().clone();
                match *idempotent {
                    "the request says so" => drop(request.extensions_mut().insert(Idempotent)),
                    "the client says so" => client = client.idempotent(),
                    _ => {}
                }
                let response = client.send(request).await;
                let case = format!("{fault:?} {version:?} {method} {idempotent}");
                assert_eq!(servers.calls(), [1, *retries], "{case}");
                match response {
                    response if *retries > 0 => assert_eq!(read(response).await, body, "{case}"),
                    Ok(response) => assert_eq!(response.status(), 503, "{case}"),
                    Err(error) => assert!(error.may_have_run(), "{case}"),
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_rejected_request_is_retried_only_if_the_caller_knows_that_it_has_not_run() {
    let servers = Servers::start(&[Responds(429), Echoes]).await;
    assert_eq!(responder(servers.client().send(get()).await), "s0");
    let client = servers.client().classify(|head| match head.status {
        StatusCode::TOO_MANY_REQUESTS => Verdict::NotRun,
        _ => Verdict::of(head),
    });
    assert_eq!(read(client.send(post("job")).await).await, "job");
}

#[tokio::test(start_paused = true)]
async fn the_caller_gets_the_response_of_the_last_retry() {
    let servers = Servers::start(&[Responds(500); 5]).await;
    assert_eq!(responder(servers.client().send(get()).await), "s2");
    assert_eq!(
        responder(servers.client().retries(0).send(get()).await),
        "s0"
    );
    assert_eq!(
        responder(servers.client().retries(9).send(get()).await),
        "s4"
    );
    assert_eq!(servers.calls(), [3, 2, 2, 1, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_refused_connection_does_not_hide_an_earlier_attempt() {
    let servers = Servers::start(&[Breaks, RefusesConnections]).await;
    let error = servers.client().send(get()).await.expect_err("both fail");
    assert_eq!(error.kind(), SendErrorKind::NoResponse);
    let servers = Servers::start(&[Responds(500), RefusesConnections]).await;
    assert_eq!(responder(servers.client().send(get()).await), "s0");
    let servers = Servers::start(&[RefusesConnections; 2]).await;
    let error = servers.client().send(get()).await.expect_err("both fail");
    assert_eq!(
        (error.kind(), error.may_have_run()),
        (SendErrorKind::Connect, false)
    );
}

#[tokio::test(start_paused = true)]
async fn clones_of_a_client_share_the_retry_budget() {
    let servers = Servers::start(&[Responds(500); 2]).await;
    let client = servers.client();
    for _ in 0..150 {
        let response = client.clone().retries(1).send(get()).await;
        assert_eq!(response.expect("a response").status(), 500);
    }
    assert_eq!(servers.calls().iter().sum::<usize>(), 150 + 100);
}

#[tokio::test(start_paused = true)]
async fn a_body_over_the_replay_limit_is_sent_once() {
    let servers = Servers::start(&[Breaks, Echoes]).await;
    let client = || servers.client().idempotent().replay_limit(3);
    assert_eq!(read(client().send(post("job")).await).await, "job");
    let error = client().send(post("jobs")).await.expect_err("it is gone");
    assert_eq!(
        (error.kind(), servers.calls()),
        (SendErrorKind::NoResponse, vec![2, 1])
    );
}

#[tokio::test(start_paused = true)]
async fn a_retry_continues_an_upload_that_is_under_way() {
    for version in VERSIONS {
        let servers = Servers::start(&[Hangs, Echoes]).await;
        let client = servers.client().idempotent().attempt_timeout(SECOND);
        let (upload, body) = channel();
        upload.send(Ok(Frame::data("one ".into()))).expect("open");
        let request = Request::post("/").version(version).body(body);
        let response = client.send(request.expect("valid")).await;
        upload.send(Ok(Frame::data("two".into()))).expect("open");
        drop(upload);
        let body = response.expect("a response").collect().await;
        assert_eq!(body.expect("it is whole").to_bytes(), "one two");
    }
}
