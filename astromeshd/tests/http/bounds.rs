//! Each limit of a node: a request that exceeds it by one is rejected and counted under the name of the limit.

use crate::support;
use crate::support::{QUICK, Reports, TestNode, eventually, member, post};
use astromesh_core::http::Answer;
use astromeshd::Daemon;
use lab::{ok_if, throughout};
use serde_json::{Value, json};
use std::io::Write;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Starts a mesh node with short timeouts and these limits.
async fn limited(limits: &str) -> Daemon {
    TestNode::new("ana")
        .mesh(QUICK)
        .limits(limits)
        .start()
        .await
}

/// A valid member record with one field replaced.
fn record(field: &str, value: Value) -> Value {
    let mut record = json!({
        "node_id": "eve", "name": "eve", "url": "http://127.0.0.1:9", "joined_at": 1.0, "last_heartbeat": 1.0,
    });
    record[field] = value;
    record
}

fn forged(ids: std::ops::Range<usize>) -> String {
    let nodes: Vec<Value> = ids
        .map(|n| {
            let mut forged = record("node_id", json!(format!("forged-{n}")));
            forged["url"] = json!(format!("http://127.0.{}.{}:9", 1 + n / 250, 1 + n % 250));
            forged
        })
        .collect();
    json!({ "nodes": nodes }).to_string()
}

async fn counter(daemon: &Daemon, name: &str) -> u64 {
    daemon.status().await.mesh.unwrap().counters[name]
}

/// Waits until a mesh counter has the right value. The node updates the counters within one gossip interval.
async fn wait_for_counter(daemon: &Daemon, name: &str, is_right: impl Fn(u64) -> bool) {
    eventually(name, async || {
        let now = counter(daemon, name).await;
        ok_if(is_right(now), now)
    })
    .await;
}

/// The number of unverified members.
fn unverified(daemon: &Daemon) -> usize {
    let view = daemon.view().unwrap();
    view.members
        .iter()
        .filter(|member| !member.confirmed)
        .count()
}

/// Sends these bytes on a new connection. Returns everything that the node sends until it closes the connection.
async fn send_raw(daemon: &Daemon, bytes: &[u8]) -> String {
    let mut stream = lab::connect(daemon.address()).await;
    drop(stream.write_all(bytes).await);
    let mut answer = Vec::new();
    let read = tokio::time::timeout(support::PATIENCE, stream.read_to_end(&mut answer));
    // A connection reset counts as closed.
    drop(read.await.unwrap());
    String::from_utf8(answer).unwrap()
}

/// The status and the `detail` of an answer.
fn status_and_detail(answer: &str) -> (String, String) {
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((answer, ""));
    let status = head.split(' ').nth(1).unwrap_or("").to_owned();
    let body: Value = serde_json::from_str(body).unwrap_or_default();
    (status, body["detail"].as_str().unwrap_or("").to_owned())
}

#[tokio::test(start_paused = true)]
async fn a_field_one_byte_too_long_is_rejected_with_its_name() {
    let daemon = member("ana", &[], "").await;
    let url = |bytes: usize| {
        let (start, end) = ("http://", ":8000");
        format!(
            "{start}{}{end}",
            "a".repeat(bytes - start.len() - end.len())
        )
    };
    let mut rejected = 0;
    for (field, valid, invalid) in [
        ("node_id", json!("a".repeat(64)), json!("a".repeat(65))),
        ("name", json!("a".repeat(128)), json!("a".repeat(129))),
        ("url", json!(url(256)), json!(url(257))),
        ("services", json!(["a".repeat(64)]), json!(["a".repeat(65)])),
        ("agents", json!(["a".repeat(64)]), json!(["a".repeat(65)])),
    ] {
        let answer = post(&daemon, "/v1/mesh/join", &record(field, valid).to_string()).await;
        assert_eq!(answer.status, 200, "{field}: {}", answer.detail());
        for (path, body) in [
            ("/v1/mesh/join", record(field, invalid.clone())),
            ("/v1/mesh/heartbeat", record(field, invalid.clone())),
            (
                "/v1/mesh/gossip",
                json!({"nodes": [record(field, invalid)]}),
            ),
        ] {
            let answer: Answer = post(&daemon, path, &body.to_string()).await;
            assert_eq!(answer.status, 400, "{path} {field}");
            assert!(answer.detail().contains(field), "{}", answer.detail());
            rejected += 1;
        }
    }
    let counted = daemon.status().await.requests.total["mesh_refused"];
    assert_eq!(counted, rejected);
}

#[tokio::test(start_paused = true)]
async fn a_record_one_byte_too_long_is_rejected_and_counted() {
    let daemon = limited("record_bytes: 1000").await;
    let with_agents = |bytes: usize| {
        // In JSON each name takes three more bytes: two quotes and a comma.
        let mut agents: Vec<String> = (0..8).map(|n| format!("agent-{n:051}")).collect();
        agents.push("f".repeat(bytes));
        record("agents", json!(agents)).to_string()
    };
    let mut longest = None;
    for bytes in 1..=64 {
        let answer = post(&daemon, "/v1/mesh/join", &with_agents(bytes)).await;
        if answer.status == 200 {
            longest = Some(bytes);
            continue;
        }
        assert_eq!(answer.status, 400);
        assert!(
            answer.detail().contains("1001 bytes"),
            "{}",
            answer.detail()
        );
        assert_eq!(
            longest,
            Some(bytes - 1),
            "a record with one byte less is accepted"
        );
        wait_for_counter(&daemon, "refused_requests", |count| count == 1).await;
        return;
    }
    panic!("no record was rejected; length of the longest accepted name: {longest:?}");
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_own_record_is_too_long_does_not_start() {
    let start = async |bytes: usize| {
        let node = TestNode::new("ana")
            .in_mesh()
            .limits(&format!("record_bytes: {bytes}"));
        Daemon::start(node.settings()).await
    };
    let error = start(400).await.unwrap_err().to_string();
    assert_eq!(error, "cannot take part in a mesh");
    assert!(start(8_192).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_body_one_byte_too_long_is_rejected_and_counted() {
    let daemon = limited("body_bytes: 2000, gossip_body_bytes: 3000").await;
    for (path, limit, max_bytes) in [
        ("join", "body_bytes", 2_000),
        ("heartbeat", "body_bytes", 2_000),
        ("exchange", "body_bytes", 2_000),
        ("gossip", "gossip_body_bytes", 3_000),
        ("reconcile", "gossip_body_bytes", 3_000),
    ] {
        let before = daemon.rejections(limit).await;
        let path = format!("/v1/mesh/{path}");
        let answer = post(&daemon, &path, &" ".repeat(max_bytes)).await;
        assert_eq!(answer.status, 400, "{path}: {}", answer.detail());
        // The node rejects this request because of its `Content-Length`, before a body is sent.
        let head = format!(
            "POST {path} HTTP/1.1\r\nhost: x\r\ncontent-length: {}\r\n\r\n",
            max_bytes + 1
        );
        let (status, detail) = status_and_detail(&send_raw(&daemon, head.as_bytes()).await);
        assert_eq!(status, "413", "{path}");
        assert!(detail.contains(&max_bytes.to_string()), "{detail}");
        // A chunked body has no `Content-Length`.
        let body = format!("{:x}\r\n{}\r\n1\r\n \r\n", max_bytes, " ".repeat(max_bytes));
        let chunked =
            format!("POST {path} HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n{body}");
        let (status, _) = status_and_detail(&send_raw(&daemon, chunked.as_bytes()).await);
        assert_eq!(status, "413", "{path}");
        assert_eq!(daemon.rejections(limit).await, before + 2, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_url_that_is_too_long_to_be_forwarded_is_rejected() {
    let daemon = limited("header_bytes: 100000").await;
    for (path, query_bytes, status) in [
        ("/v1/chat/completions", 61_000, 200),
        ("/rerank", 65_525, 414),
    ] {
        let body = r#"{"model": "echo", "messages": [{"role": "user", "content": "hi"}]}"#;
        let request = format!(
            "POST {path}?{} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
            "a".repeat(query_bytes),
            body.len()
        );
        let answer = send_raw(&daemon, request.as_bytes()).await;
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status} ")),
            "{path}: {answer}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn headers_over_the_limit_are_rejected_and_counted() {
    let daemon = limited("headers: 10, header_bytes: 8192").await;
    let fields = |count: usize| {
        (0..count)
            .map(|n| format!("x-{n}: 1\r\n"))
            .collect::<String>()
    };
    let head = |fields: &str| format!("GET /healthz HTTP/1.1\r\nhost: x\r\n{fields}\r\n");
    let bare = head("x-long: \r\n").len();
    let long = |bytes: usize| head(&format!("x-long: {}\r\n", "a".repeat(bytes - bare)));
    for (valid, invalid) in [
        (head(&fields(9)), head(&fields(10))),
        (long(8_192), long(8_193)),
    ] {
        let before = daemon.rejections("headers").await;
        let closing = valid.replace("x-0: 1", "connection: close");
        let closing = closing.replacen(
            "x-long: aaaaaaaaaaaaaaaaaaa",
            "connection: close\r\nx-l: ",
            1,
        );
        assert!(
            send_raw(&daemon, closing.as_bytes())
                .await
                .starts_with("HTTP/1.1 200")
        );
        let answer = send_raw(&daemon, invalid.as_bytes()).await;
        assert!(answer.starts_with("HTTP/1.1 431 "), "{answer}");
        assert_eq!(daemon.rejections("headers").await, before + 1);
    }
    let answer = send_raw(&daemon, b"NONSENSE\r\n\r\n").await;
    assert!(answer.starts_with("HTTP/1.1 400 "), "{answer}");
}

/// Both requests use one connection. The first one gets 404, the second one 400.
#[tokio::test(start_paused = true)]
async fn an_invalid_request_does_not_affect_the_answer_before_it() {
    let daemon = member("ana", &[], "").await;
    let answer = send_raw(
        &daemon,
        b"GET /nothing HTTP/1.1\r\nhost: x\r\n\r\nNONSENSE\r\n\r\n",
    )
    .await;
    assert!(answer.starts_with("HTTP/1.1 404"), "{answer}");
    assert_eq!(answer.matches("HTTP/1.1 ").count(), 2, "{answer}");
    assert!(answer.contains("HTTP/1.1 400"), "{answer}");
}

#[tokio::test(start_paused = true)]
async fn every_timeout_is_counted_under_its_name() {
    let daemon = limited(
        "first_byte_timeout: 200ms, headers_timeout: 200ms, body_timeout: 200ms, idle_timeout: 1s",
    )
    .await;
    let body = b"POST /v1/mesh/gossip HTTP/1.1\r\nhost: x\r\ncontent-length: 9\r\n\r\n{";
    for (limit, bytes, answer) in [
        ("first_byte_timeout", &b""[..], ""),
        ("headers_timeout", b"GET /healthz HT", ""),
        ("body_timeout", body, "HTTP/1.1 408"),
        (
            "idle_timeout",
            b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n",
            "HTTP/1.1 200",
        ),
    ] {
        let before = daemon.rejections(limit).await;
        let received = send_raw(&daemon, bytes).await;
        assert!(received.starts_with(answer), "{limit}: {received}");
        assert!(daemon.rejections(limit).await > before, "{limit}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_with_a_body_over_the_limit_is_rejected_and_counted() {
    let daemon = member("ana", &[], "").await;
    let head = format!(
        "POST /v1/agents/echo/run HTTP/1.1\r\nhost: x\r\ncontent-length: {}\r\n\r\n",
        8 * 1_024 * 1_024 + 1
    );
    let (status, _) = status_and_detail(&send_raw(&daemon, head.as_bytes()).await);
    assert_eq!(status, "413");
    assert_eq!(daemon.rejections("run_body_bytes").await, 1);
}

/// Sends `count` requests at the same time, each on its own connection. Returns the answers.
async fn send_at_once(
    daemon: &Daemon,
    count: usize,
    path: &str,
    body: impl Fn(usize) -> String,
) -> Vec<String> {
    let mut streams = Vec::new();
    for _ in 0..count {
        let stream = lab::connect(daemon.address()).await;
        streams.push(stream.into_std().unwrap());
    }
    // The daemon runs in this thread, so it cannot read a request before all of them are written.
    for (n, stream) in streams.iter_mut().enumerate() {
        let body = body(n);
        let length = body.len();
        let request = format!(
            "POST {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).unwrap();
    }
    let mut answers = Vec::new();
    for stream in streams {
        let mut stream = TcpStream::from_std(stream).unwrap();
        let mut answer = String::new();
        let read = tokio::time::timeout(support::PATIENCE, stream.read_to_string(&mut answer));
        read.await.unwrap().unwrap();
        answers.push(answer);
    }
    answers
}

#[tokio::test(start_paused = true)]
async fn gossip_over_the_limit_is_rejected_with_retry_after() {
    for (path, body) in [
        ("/v1/mesh/gossip", r#"{"nodes":[]}"#.to_owned()),
        (
            "/v1/mesh/reconcile",
            r#"{"nodes":[],"wanted":[]}"#.to_owned(),
        ),
        ("/v1/mesh/join", record("name", json!("eve")).to_string()),
    ] {
        let daemon = limited("concurrent_gossip: 2").await;
        let answers = send_at_once(&daemon, 20, path, |_| body.clone()).await;
        let (accepted, rejected): (Vec<_>, Vec<_>) = answers
            .into_iter()
            .partition(|answer| answer.starts_with("HTTP/1.1 200"));
        assert!(accepted.len() >= 2 && !rejected.is_empty(), "{path}");
        for answer in &rejected {
            assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
            assert!(answer.contains("retry-after: 1\r\n"), "{answer}");
        }
        let counted = daemon.rejections("concurrent_gossip").await;
        assert_eq!(counted, rejected.len() as u64, "{path}");
    }
}

/// 300 nodes join at once.
#[tokio::test(start_paused = true)]
async fn each_of_many_simultaneous_joins_gets_200_or_503() {
    let daemon = limited("new_ids_burst: 100").await;
    let answers = send_at_once(&daemon, 300, "/v1/mesh/join", |n| {
        record("node_id", json!(format!("storm-{n}"))).to_string()
    })
    .await;
    let accepted = answers
        .iter()
        .filter(|answer| answer.starts_with("HTTP/1.1 200"));
    let accepted = accepted.count();
    let rejected = answers
        .iter()
        .filter(|answer| answer.starts_with("HTTP/1.1 503"));
    assert_eq!(accepted + rejected.count(), 300);
    assert!(accepted >= 64, "{accepted} requests were accepted");
    assert_eq!(
        daemon.status().await.mesh.unwrap().members.len(),
        1,
        "unverified nodes are not listed"
    );
}

/// A node retries if the seed rejects its join request. Gossip then spreads the member list.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn nodes_that_join_a_busy_seed_become_one_mesh() {
    const JOINERS: usize = 20;
    let seed = TestNode::new("seed")
        .mesh("gossip_interval: 1")
        .limits("concurrent_gossip: 2")
        .start()
        .await;
    let mut all = vec![seed];
    for n in 0..JOINERS {
        let node = TestNode::new(&format!("n{n}"))
            .mesh("gossip_interval: 1")
            .seed(&all[0]);
        all.push(node.start().await);
    }
    eventually("all nodes see each other", || {
        all.iter()
            .all(|daemon| support::alive(daemon) == JOINERS + 1)
    })
    .await;
}

/// 200 clients send one byte per second. This is more than the limit `concurrent_gossip`.
#[tokio::test(start_paused = true)]
async fn slow_bodies_do_not_interrupt_gossip() {
    let victim = limited("body_timeout: 4s").await;
    let bob = member("bob", &[&victim], "").await;
    let cid = member("cid", &[&victim], "").await;
    let nodes = [&victim, &bob, &cid];
    support::wait_for_members(&nodes).await;
    let mut senders = JoinSet::new();
    for call in ["gossip", "reconcile", "join", "exchange", "heartbeat"].repeat(40) {
        senders.spawn(send_slow_bodies(victim.address(), call));
        // The backlog of the listener must not overflow: the system would repeat a connection in real time.
        sleep(Duration::from_millis(1)).await;
    }
    let all_alive = async || nodes.iter().all(|node| support::alive(node) == 3);
    throughout(Duration::from_secs(7), "all nodes are alive", all_alive).await;
    for node in nodes {
        assert_eq!(counter(node, "failed_exchanges").await, 0);
    }
    // The node also answers the calls of nodes that do not support `/v1/mesh/exchange`.
    for path in ["/v1/mesh/gossip", "/v1/mesh/reconcile"] {
        let answer = post(&victim, path, r#"{"nodes":[],"wanted":[]}"#).await;
        assert_eq!(answer.status, 200, "{path}");
    }
    let timeouts = victim.rejections("body_timeout").await;
    assert!(timeouts >= 100, "{timeouts} requests have timed out");
}

/// Sends one byte of a body per second, and begins again when the node closes the connection.
async fn send_slow_bodies(node: SocketAddr, call: &str) {
    let head =
        format!("POST /v1/mesh/{call} HTTP/1.1\r\nhost: x\r\ncontent-length: 60000\r\n\r\n{{");
    loop {
        let mut stream = lab::connect(node).await;
        drop(stream.write_all(head.as_bytes()).await);
        while stream.write_all(b" ").await.is_ok() {
            sleep(Duration::from_secs(1)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn slow_uploads_block_no_request_and_their_memory_is_limited() {
    let daemon =
        limited("concurrent_gossip: 2, all_bodies_bytes: 100000, gossip_body_bytes: 60000").await;
    let mut held = Vec::new();
    for path in ["gossip", "reconcile", "join", "exchange"].repeat(10) {
        let mut stream = lab::connect(daemon.address()).await;
        let head = format!(
            "POST /v1/mesh/{path} HTTP/1.1\r\nhost: x\r\nexpect: 100-continue\r\ncontent-length: 40000\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).await.unwrap();
        // After `100 Continue` the node reads the body.
        let mut interim = [0; 25];
        stream.read_exact(&mut interim).await.unwrap();
        assert!(interim.starts_with(b"HTTP/1.1 100 "));
        stream.write_all(&[b' '; 30_000]).await.unwrap();
        held.push(stream);
        sleep(Duration::from_millis(1)).await;
    }
    // An upload that has just begun is not slow.
    sleep(Duration::from_secs(1)).await;
    for (path, body) in [
        ("gossip", r#"{"nodes":[]}"#.to_owned()),
        ("gossip", format!("{{\"nodes\":[]{}}}", " ".repeat(50_000))),
        ("reconcile", r#"{"nodes":[],"wanted":[]}"#.to_owned()),
        ("join", record("name", json!("eve")).to_string()),
    ] {
        let answer = post(&daemon, &format!("/v1/mesh/{path}"), &body).await;
        assert_eq!(answer.status, 200, "{path}: {}", answer.detail());
    }
    // The node has rejected the slowest upload, which is the first. It sends the answer when the next byte arrives.
    let mut first = held.remove(0);
    first.write_all(b" ").await.unwrap();
    let mut answer = [0; 12];
    first.read_exact(&mut answer).await.unwrap();
    assert_eq!(&answer, b"HTTP/1.1 503");
    assert!(daemon.rejections("all_bodies_bytes").await >= 1);
}

#[tokio::test(start_paused = true)]
async fn a_connection_over_the_limit_replaces_one_without_requests() {
    let daemon = limited("connections: 3").await;
    let mut used = lab::connect(daemon.address()).await;
    let call = b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n";
    used.write_all(call).await.unwrap();
    let mut answer = [0; 4_096];
    let _ = used.read(&mut answer).await.unwrap();
    let mut unused = lab::connect(daemon.address()).await;
    // In its first second, its request may still be on its way.
    sleep(Duration::from_millis(1_100)).await;
    let _other = lab::connect(daemon.address()).await;
    // This request uses a fourth connection, and it is answered.
    assert_eq!(daemon.rejections("connections").await, 1);
    let closed = tokio::time::timeout(Duration::from_secs(2), unused.read(&mut answer)).await;
    assert!(
        matches!(closed.unwrap(), Ok(0) | Err(_)),
        "the connection without a request is closed"
    );
    used.write_all(call).await.unwrap();
    let read = used.read(&mut answer).await.unwrap();
    assert!(answer[..read].starts_with(b"HTTP/1.1 200"));
}

/// New ids from unknown senders have a rate limit, and can fill only half of the member list.
#[tokio::test(start_paused = true)]
async fn an_unknown_id_over_the_limit_is_rejected_and_counted() {
    let start = async |limits: &str| TestNode::new("ana").in_mesh().limits(limits).start().await;
    let send_ids = async |daemon: &Daemon, ids: std::ops::Range<usize>| {
        let answer = post(daemon, "/v1/mesh/gossip", &forged(ids)).await;
        assert_eq!(answer.status, 200);
    };
    let rate_limited = start("new_ids_burst: 5, new_ids_per_second: 1").await;
    send_ids(&rate_limited, 0..105).await;
    assert_eq!(unverified(&rate_limited), 5);
    wait_for_counter(&rate_limited, "rationed", |count| count == 100).await;

    let small = start("nodes: 10").await;
    send_ids(&small, 0..6).await;
    assert_eq!(unverified(&small), 5);
    wait_for_counter(&small, "crowded_out", |count| count == 1).await;
}
