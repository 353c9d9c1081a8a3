//! Requests that have waited for almost their whole timeout.

use super::mesh::{Mesh, Server, post, send};
use crate::support::{CHAT, Reports, TestNode};
use astromesh_core::http::Body;
use astromeshd::Daemon;
use futures_util::future::join_all;
use hyper::Request;
use lab::servers::engine;
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// With this time for a token, the tokens of an answer are its seconds.
const TOKEN_GAP: Duration = Duration::from_secs(1);

/// The server sends no headers before its output.
fn chat(name: &str, tokens: u64, is_stream: bool) -> Request<Body> {
    let messages = json!([{"role": "user", "content": name}]);
    let test = json!({"name": name, "tokens": tokens});
    post(
        CHAT,
        &json!({"model": "m", "stream": is_stream, "messages": messages, "test": test}),
    )
}

/// Sends one request for each duration in `seconds`, almost at once. Returns the status and the arrival time of each answer.
async fn ends(node: &Daemon, seconds: &[u64]) -> Vec<(u16, u64)> {
    let start = Instant::now();
    let requests = seconds.iter().zip(0..).map(async |(seconds, number)| {
        sleep(Duration::from_millis(10 * number)).await;
        let request = chat(&format!("job {number}"), *seconds, false);
        let status = send(node, request).await.unwrap().status;
        (status.as_u16(), start.elapsed().as_secs())
    });
    join_all(requests).await
}

/// Requests wait in another queue if their node is in a mesh.
fn both_kinds() -> [TestNode; 2] {
    [TestNode::new("solo"), TestNode::new("member").in_mesh()]
}

async fn start_with_one_slot(node: TestNode) -> (Daemon, engine::Server) {
    let server = engine::Server::start(engine::Kind::Unknown, 1).await;
    server.engine.set_token_gap(TOKEN_GAP);
    let node = node
        .provider(&server.provider("p", "parallel: 1"))
        .start()
        .await;
    sleep(Duration::from_secs(5)).await;
    (node, server)
}

/// The clients wait 600 s, as the SDKs do.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_request_waits_nine_minutes_but_does_not_begin_just_before_its_client_leaves() {
    for node in both_kinds() {
        let (node, server) = start_with_one_slot(node).await;
        let stream = async {
            sleep(Duration::from_secs(1)).await;
            send(&node, chat("stream", 1, true)).await.unwrap()
        };
        let both = async { tokio::join!(ends(&node, &[550, 1, 39, 20]), stream) };
        let (got, stream) = timeout(Duration::from_secs(600), both).await.unwrap();
        assert_eq!(got, [(200, 550), (200, 551), (200, 590), (429, 560)]);
        assert!(stream.body.ends_with(b"[DONE]\n\n"), "{stream:?}");
        assert_eq!(server.engine.arrivals().len(), 4, "{}", node.name());
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_has_its_whole_time_after_a_wait() {
    for node in both_kinds() {
        let (node, _server) =
            start_with_one_slot(node.limits("inference_first_byte_timeout: 10")).await;
        let late = ends(&node, &[9, 9]).await;
        assert_eq!(late, [(200, 9), (200, 18)], "{}", node.name());
        let hung = ends(&node, &[9, 500]).await;
        assert_eq!(hung, [(200, 9), (504, 19)], "{}", node.name());
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_gateway_whose_limit_passes_in_a_queue_neither_ejects_nor_repeats() {
    // Without a queue at the gateway, the requests wait at their nodes.
    let limits = "queued_requests: 0, node_first_byte_timeout: 11";
    let servers = &[Server::Slots(6)][..];
    let mesh = Mesh::start(1, limits, &[servers, servers]).await;
    for server in ["a", "b"] {
        mesh.engine(server).set_token_gap(TOKEN_GAP);
    }
    let got = ends(&mesh.gateways[0], &[8; 24]).await;
    assert_eq!(got, [[(200, 8); 12], [(504, 11); 12]].concat());
    // The next health check counts the ejections.
    sleep(Duration::from_secs(1)).await;
    let ejections = mesh.gateways[0].metric("astromesh_ejections_total").await;
    assert_eq!((ejections, mesh.arrivals().len()), (Some(0.0), 24));
}

#[tokio::test(start_paused = true)]
async fn a_gateway_ejects_a_node_at_which_all_requests_time_out() {
    let limits = "queued_requests: 0, node_first_byte_timeout: 2";
    let servers = &[Server::Slots(6)][..];
    let mesh = Mesh::start(1, limits, &[servers, servers]).await;
    mesh.engine("a").set_token_gap(1_000 * TOKEN_GAP);
    // The first two come together, so that each node gets one. Single requests may all stay at the node that has answered.
    let requests = (0..100).map(async |number: u64| {
        sleep(Duration::from_millis(300 * number.saturating_sub(1))).await;
        let request = chat(&format!("job {number}"), 1, false);
        send(&mesh.gateways[0], request).await.unwrap().status
    });
    let statuses = join_all(requests).await;
    let failed = statuses.iter().filter(|status| **status != 200).count();
    assert!((1..=7).contains(&failed), "{failed} requests have failed");
}
