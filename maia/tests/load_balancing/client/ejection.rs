//! Which outcomes count against a member.

use super::servers::Behaviour::{Breaks, BreaksStreams, Echoes, EndsWithCode};
use super::servers::{Servers, channel, post, responder};
use http_body_util::BodyExt;
use hyper::body::Frame;
use hyper::{Request, Version};
use maia::Client;
use maia::tokio::{AffinityKey, Verdict};

const VERSIONS: [Version; 2] = [Version::HTTP_11, Version::HTTP_2];

/// Sends requests with different keys, one after the other, and reads their responses. A key makes a request go to the first healthy
/// server, also out of its turn.
async fn send_all(client: &Client, version: Version, count: usize) {
    for number in 0..count {
        let mut request = post("job");
        *request.version_mut() = version;
        let key = AffinityKey::new(number.to_string());
        request.extensions_mut().insert(key);
        if let Ok(response) = client.send(request).await {
            drop(response.collect().await);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_closes_without_a_response_is_one_failure() {
    for version in VERSIONS {
        let servers = Servers::start(&[Breaks, Echoes]).await;
        send_all(&servers.client(), version, 20).await;
        assert_eq!(servers.calls(), [5, 15], "{version:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_whose_streams_break_is_ejected() {
    for version in VERSIONS {
        let servers = Servers::start(&[BreaksStreams, Echoes]).await;
        send_all(&servers.client(), version, 20).await;
        assert_eq!(servers.calls(), [5, 15], "{version:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_grpc_code_in_the_trailers_counts() {
    let (ok, internal) = (0, 13);
    for (code, calls) in [(ok, [20, 0]), (internal, [5, 15])] {
        let servers = Servers::start(&[EndsWithCode(code), Echoes]).await;
        send_all(&servers.client(), Version::HTTP_2, 20).await;
        assert_eq!(servers.calls(), calls, "code {code}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_rule_of_the_caller_judges_the_trailers_too() {
    let servers = Servers::start(&[EndsWithCode(13), Echoes]).await;
    let client = servers.client().classify(|_| Verdict::Success);
    send_all(&client, Version::HTTP_2, 20).await;
    assert_eq!(servers.calls(), [20, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_the_caller_breaks_does_not_count_against_the_member() {
    for version in VERSIONS {
        let servers = Servers::start(&[Echoes; 2]).await;
        let client = servers.client();
        for _ in 0..10 {
            let (upload, body) = channel();
            upload.send(Ok(Frame::data("half".into()))).expect("open");
            let request = Request::post("/").version(version).body(body);
            let response = client.send(request.expect("valid")).await;
            upload.send(Err("the disk broke".into())).expect("open");
            let body = response.expect("it begins").collect().await;
            body.expect_err("the echo breaks too");
        }
        assert_eq!(responder(client.send(post("")).await), "s0");
        assert_eq!(servers.calls(), [11, 0]);
    }
}
