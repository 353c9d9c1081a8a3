//! Tests that requests are forwarded only to verified members, and run only on the node they are addressed to.

mod timing;

use crate::support::{QUICK, TestNode, member, post, post_with, run, wait_for_members};
use astromesh_core::clock;
use hyper::HeaderMap;
use hyper::StatusCode;
use lab::servers::scripted::{MockServer, reply};
use maia::wire::{MESH_HEADER, RECIPIENT_HEADER};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const GATEWAY: &str = "agents: false, inference: false, memory: false, tools: false, rag: false";
const RUN: &str = "/v1/agents/echo/run";

/// Any client can register a member with the URL of any server. That server must not get requests for agents or models.
#[tokio::test(start_paused = true)]
async fn a_server_that_is_not_a_node_gets_no_forwarded_requests() {
    let server =
        MockServer::new(|_, _| reply(200, "application/json", r#"{"inner":"secret"}"#)).await;
    let gateway = member("gateway", &[], GATEWAY).await;
    let now = clock::unix_time();
    let record = json!({
        "node_id": "invented", "name": "invented", "url": server.url(""),
        "agents": ["peek"], "services": ["inference"],
        "joined_at": now.as_secs(), "last_heartbeat": now.as_secs(),
    });
    let joined = post(&gateway, "/v1/mesh/join", &record.to_string()).await;
    assert_eq!(joined.status, StatusCode::OK);
    for _ in 0..3 {
        let answer = run(&gateway, "peek", "hello").await;
        assert!(!answer.status.is_success(), "{}", answer.status);
    }
    let body = r#"{"model":"m","messages":[{"role":"user","content":"hello"}]}"#;
    post(&gateway, "/v1/chat/completions", body).await;
    let paths: Vec<String> = server
        .requests()
        .into_iter()
        .map(|call| call.path)
        .collect();
    assert!(
        paths.iter().all(|path| path.starts_with("/v1/mesh/")),
        "{paths:?}"
    );
    gateway.stop().await;
}

/// A new node can reuse an address while other members still consider the previous node alive.
#[tokio::test(start_paused = true)]
async fn a_request_for_another_node_or_mesh_is_rejected() {
    let gateway = member("gateway", &[], GATEWAY).await;
    let worker = member("worker", &[&gateway], "").await;
    wait_for_members(&[&gateway, &worker]).await;
    let id = worker.id().as_str();
    for (mesh, recipient, expected) in [
        ("default", id, StatusCode::OK),
        ("prod,default", id, StatusCode::OK),
        ("default", "another-node", StatusCode::MISDIRECTED_REQUEST),
        ("prod", id, StatusCode::MISDIRECTED_REQUEST),
    ] {
        let mut headers = HeaderMap::new();
        headers.insert(MESH_HEADER, mesh.parse().unwrap());
        headers.insert(RECIPIENT_HEADER, recipient.parse().unwrap());
        let answer = post_with(&worker.url(), RUN, r#"{"query":"hello"}"#, headers).await;
        assert_eq!(answer.status, expected, "{mesh} {recipient}");
    }
    worker.stop().await;
    gateway.stop().await;
}

/// The simulator of `maia` counts 175 bytes for the headers of each message and of each answer. When a node joins, there are two
/// more headers.
#[tokio::test(start_paused = true)]
async fn the_headers_of_messages_are_as_long_as_in_the_simulator() {
    let seed = member("seed", &[], "").await;
    let listener = lab::listen();
    let address = listener.local_addr().unwrap();
    let _node = TestNode::new("node")
        .mesh(QUICK)
        .seed_url(format!("http://{address}"))
        .start()
        .await;
    let (mut node, _) = listener.accept().await.unwrap();
    let mut seed = lab::connect(seed.address()).await;
    let (request, head_bytes) = read_message(&mut node).await;
    assert!((140..=230).contains(&head_bytes), "{head_bytes} bytes");
    seed.write_all(&request).await.unwrap();
    let (_, head_bytes) = read_message(&mut seed).await;
    assert!((140..=230).contains(&head_bytes), "{head_bytes} bytes");
}

/// Reads a message with its body. Returns it and the length of its headers.
async fn read_message(from: &mut TcpStream) -> (Vec<u8>, usize) {
    let mut message = Vec::new();
    loop {
        assert_ne!(from.read_buf(&mut message).await.unwrap(), 0);
        let text = String::from_utf8_lossy(&message).to_lowercase();
        let Some((head, body)) = text.split_once("\r\n\r\n") else {
            continue;
        };
        let mut lines = head.lines();
        let length = lines.find_map(|line| line.strip_prefix("content-length: "));
        if body.len() >= length.unwrap().parse().unwrap() {
            let head_bytes = head.len() + 4;
            return (message, head_bytes);
        }
    }
}
