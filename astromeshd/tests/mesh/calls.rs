//! Tests the six calls of the mesh API with valid and invalid input.

use crate::support::{QUICK, Reports, TestNode, client, get, member, post, start_node};
use hyper::Method;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const CALLS: [(&str, &str); 6] = [
    ("GET", "/v1/mesh/state"),
    ("POST", "/v1/mesh/join"),
    ("POST", "/v1/mesh/gossip"),
    ("POST", "/v1/mesh/heartbeat"),
    ("POST", "/v1/mesh/leave"),
    ("POST", "/v1/mesh/election"),
];

fn record() -> Value {
    json!({
        "node_id": "0-somebody", "name": "somebody", "url": "http://127.0.0.1:1", "services": ["agents"], "agents": ["x"],
        "load": {"cpu_percent": 1.5, "memory_percent": 2.5, "active_requests": 3}, "leader": false,
        "joined_at": 1_800_000_000.5, "last_heartbeat": 1_800_000_001.5, "status": "alive"
    })
}

/// Returns the record with `field` set to `value`, or without `field` if `value` is `None`.
fn modified(field: &str, value: Option<Value>) -> Value {
    let mut record = record();
    let fields = record.as_object_mut().unwrap();
    match value {
        Some(value) => fields.insert(field.to_owned(), value),
        None => fields.remove(field),
    };
    record
}

#[tokio::test(start_paused = true)]
async fn every_mesh_call_returns_503_if_the_mesh_is_disabled() {
    let daemon = start_node("solo", "").await;
    for (method, path) in CALLS {
        let answer = client()
            .send(&daemon.url(), method.parse().unwrap(), path, None)
            .await
            .unwrap();
        assert_eq!(answer.status, 503, "{path}");
        assert_eq!(
            answer.body, br#"{"detail":"Mesh not enabled on this node"}"#,
            "{path}"
        );
    }
    // The node must answer without the body, which is never sent here.
    let mut stream = lab::connect(daemon.address()).await;
    stream
        .write_all(b"POST /v1/mesh/gossip HTTP/1.1\r\nhost: x\r\ncontent-length: 100\r\n\r\n")
        .await
        .unwrap();
    let mut answer = [0; 12];
    stream.read_exact(&mut answer).await.unwrap();
    assert_eq!(&answer, b"HTTP/1.1 503");
}

#[tokio::test(start_paused = true)]
async fn every_response_names_the_node_that_sent_it() {
    let daemon = member("ana", &[], "").await;
    for (path, status) in [
        ("/v1/mesh/state", 200),
        ("/v1/mesh/nothing", 404),
        ("/v1/mesh/join", 405),
        ("/healthz", 200),
    ] {
        let answer = get(&daemon, path).await;
        assert_eq!(answer.status, status, "{path}");
        assert_eq!(
            answer.headers["x-astromesh-node-id"],
            daemon.id().as_str(),
            "{path}"
        );
    }
    let answer = client()
        .send(&daemon.url(), Method::POST, "/v1/mesh/state", None)
        .await
        .unwrap();
    assert_eq!(
        (answer.status.as_u16(), &answer.headers["allow"]),
        (405, &"GET".parse().unwrap())
    );
}

#[tokio::test(start_paused = true)]
async fn invalid_input_is_rejected_and_changes_nothing() {
    let daemon = member("ana", &[], "").await;
    let long = "x".repeat(65);
    let bad_records = [
        ("node_id", None),
        ("node_id", Some(json!(7))),
        ("node_id", Some(json!(""))),
        ("node_id", Some(json!(long))),
        ("node_id", Some(json!("a b"))),
        ("name", None),
        ("name", Some(json!("a\nb"))),
        ("name", Some(json!("x".repeat(129)))),
        ("url", Some(json!("gopher://x:1"))),
        ("url", Some(json!("http://x:1/path"))),
        ("url", Some(json!(null))),
        ("services", Some(json!("agents"))),
        ("services", Some(json!([1]))),
        ("agents", Some(json!(["a b"]))),
        ("load", Some(json!({"cpu_percent": "much"}))),
        ("load", Some(json!({"active_requests": -1}))),
        ("load", Some(json!({"cpu_percent": -1}))),
        ("joined_at", None),
        ("joined_at", Some(json!("now"))),
        ("joined_at", Some(json!(9e18))),
        ("last_heartbeat", Some(json!(-1))),
        ("status", Some(json!("zombie"))),
        ("ext", Some(json!("x"))),
    ];
    for path in ["/v1/mesh/join", "/v1/mesh/heartbeat"] {
        for (field, value) in &bad_records {
            let answer = post(&daemon, path, &modified(field, value.clone()).to_string()).await;
            assert_eq!(
                answer.status,
                400,
                "{path} {field} {value:?}: {}",
                answer.detail()
            );
            assert!(
                answer.detail().contains(field),
                "{path} {field} {value:?}: {}",
                answer.detail()
            );
        }
    }
    for (path, body, expected) in [
        ("/v1/mesh/join", "", "body"),
        ("/v1/mesh/join", "[]", "body"),
        ("/v1/mesh/join", "{", "EOF"),
        ("/v1/mesh/gossip", "{}", "nodes"),
        ("/v1/mesh/gossip", r#"{"nodes":7}"#, "nodes"),
        ("/v1/mesh/gossip", r#"{"nodes":[]} trailing"#, "body"),
        ("/v1/mesh/heartbeat", "null", "body"),
        ("/v1/mesh/leave", "{}", "node_id"),
        ("/v1/mesh/leave", r#"{"node_id":7}"#, "node_id"),
        ("/v1/mesh/leave", r#"{"node_id":"a b"}"#, "node_id"),
        ("/v1/mesh/election", "{}", "candidate_id"),
        (
            "/v1/mesh/election",
            r#"{"candidate_id":"a","node_id":[]}"#,
            "node_id",
        ),
    ] {
        let answer = post(&daemon, path, body).await;
        assert_eq!(answer.status, 400, "{path} {body}: {}", answer.detail());
        assert!(
            answer.detail().contains(expected),
            "{path} {body}: {}",
            answer.detail()
        );
    }
    let state = daemon.get_json("/v1/mesh/state").await;
    assert_eq!(state["nodes"].as_array().unwrap().len(), 1);
    assert_eq!(daemon.view().unwrap().members.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_mesh_request_over_the_size_limit_is_rejected() {
    let daemon = member("ana", &[], "").await;
    for (path, length) in [
        ("/v1/mesh/join", 64 * 1_024 + 1),
        ("/v1/mesh/gossip", 8 * 1_024 * 1_024 + 1),
    ] {
        let mut stream = lab::connect(daemon.address()).await;
        let head = format!("POST {path} HTTP/1.1\r\nhost: x\r\ncontent-length: {length}\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        let mut answer = [0; 12];
        stream.read_exact(&mut answer).await.unwrap();
        assert_eq!(&answer, b"HTTP/1.1 413", "{path}");
    }
    // A chunked body has no declared length.
    let mut stream = lab::connect(daemon.address()).await;
    let chunk = format!("10000\r\n{}\r\n", "x".repeat(0x10000));
    stream
        .write_all(b"POST /v1/mesh/join HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n")
        .await
        .unwrap();
    stream
        .write_all(format!("{chunk}1\r\nx\r\n").as_bytes())
        .await
        .unwrap();
    let mut answer = [0; 12];
    stream.read_exact(&mut answer).await.unwrap();
    assert_eq!(&answer, b"HTTP/1.1 413");
}

#[tokio::test(start_paused = true)]
async fn an_election_call_returns_the_leader_known_to_the_node() {
    let daemon = member("ana", &[], "").await;
    let answer = post(
        &daemon,
        "/v1/mesh/election",
        r#"{"candidate_id":"zzz","node_id":"zzz"}"#,
    )
    .await;
    assert_eq!(answer.status, 200);
    let body: Value = answer.json().unwrap();
    assert!(
        body["leader_id"] == daemon.id().as_str() || body["leader_id"].is_null(),
        "{body}"
    );
}

/// A request counts for `concurrent_gossip` only after its body has arrived.
#[tokio::test(start_paused = true)]
async fn a_slowly_sent_exchange_does_not_block_other_gossip() {
    let daemon = TestNode::new("ana")
        .mesh(QUICK)
        .limits("concurrent_gossip: 1")
        .start()
        .await;
    let mut stream = lab::connect(daemon.address()).await;
    let head = b"POST /v1/mesh/exchange HTTP/1.1\r\nhost: x\r\nexpect: 100-continue\r\ncontent-length: 12\r\n\r\n";
    stream.write_all(head).await.unwrap();
    // The node sends `100 Continue` when it starts to read the body.
    let mut interim = [0; 25];
    stream.read_exact(&mut interim).await.unwrap();
    assert!(interim.starts_with(b"HTTP/1.1 100 "));
    let answer = post(&daemon, "/v1/mesh/gossip", r#"{"nodes":[]}"#).await;
    assert_eq!(answer.status, 200);
}
