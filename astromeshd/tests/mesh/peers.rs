//! Tests forwarding to static peers: order, retries and headers.

use crate::support;
use crate::support::{TestNode, get, kill_and_wait, node_that_ran, post_with, run, start_node};
use astromesh_core::api::AgentList;
use astromeshd::Daemon;
use hyper::HeaderMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const NO_AGENTS: &str = "services: {agents: false}";

async fn gateway(peers: &[(&str, &Daemon)]) -> Daemon {
    let mut gateway = TestNode::new("gateway").spec(NO_AGENTS);
    for (name, peer) in peers {
        gateway = gateway.peer(name, peer.url());
    }
    gateway.start().await
}

#[tokio::test(start_paused = true)]
async fn peers_are_used_in_turn() {
    let (one, two, three) = (
        start_node("one", "").await,
        start_node("two", "").await,
        start_node("three", "").await,
    );
    let gateway = gateway(&[("a", &one), ("b", &two), ("c", &three)]).await;
    let mut nodes = Vec::new();
    for _ in 0..6 {
        nodes.push(node_that_ran(&run(&gateway, "echo", "hello").await));
    }
    assert_eq!(
        nodes[..3].iter().collect::<BTreeSet<_>>().len(),
        3,
        "{nodes:?}"
    );
    assert_eq!(nodes[..3], nodes[3..]);

    kill_and_wait(two).await;
    for _ in 0..6 {
        assert_ne!(node_that_ran(&run(&gateway, "echo", "hello").await), "two");
    }
    one.kill().await;
    kill_and_wait(three).await;
    let answer = run(&gateway, "echo", "hello").await;
    assert_eq!(answer.status, 503);
    assert!(
        answer.detail().contains("No available node") && answer.headers.contains_key("retry-after")
    );
    assert_eq!(gateway.in_flight(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_request_is_retried_if_a_peer_lacks_the_agent() {
    let spec = "model: {primary: {provider: echo, model: echo}}";
    let one = TestNode::new("one").agent("red", spec).start().await;
    let two = TestNode::new("two").agent("blue", spec).start().await;
    let gateway = gateway(&[("a", &one), ("b", &two)]).await;
    for _ in 0..4 {
        assert_eq!(node_that_ran(&run(&gateway, "red", "hello").await), "one");
        assert_eq!(node_that_ran(&run(&gateway, "blue", "hello").await), "two");
    }
    let answer = run(&gateway, "green", "hello").await;
    assert_eq!(answer.status, 404);
    assert!(answer.detail().contains("green"));
    let list: AgentList = get(&gateway, "/v1/agents").await.json().unwrap();
    let listed: Vec<_> = list
        .agents
        .iter()
        .filter(|agent| agent.name != "echo")
        .map(|agent| (agent.name.as_str(), agent.nodes[0].name.as_str()))
        .collect();
    assert_eq!(listed, [("blue", "b"), ("red", "a")]);
}

#[tokio::test(start_paused = true)]
async fn a_node_prefers_its_own_agents_to_those_of_peers() {
    let one = start_node("one", "").await;
    let gateway = TestNode::new("gateway").peer("a", one.url()).start().await;
    assert_eq!(
        node_that_ran(&run(&gateway, "echo", "hello").await),
        "gateway"
    );
}

#[tokio::test(start_paused = true)]
async fn a_request_with_too_many_hops_is_rejected() {
    let mut one = TestNode::new("one").spec(NO_AGENTS).settings();
    let two = start_node("two", NO_AGENTS).await;
    let peers = TestNode::new("x").peer("two", two.url()).settings().peers;
    one.peers = peers;
    let one = Daemon::start(one).await.unwrap();
    let answer = run(&one, "nobody", "hello").await;
    assert_eq!(answer.status, 404);
    let mut headers = HeaderMap::new();
    headers.insert("x-astromesh-hops", "9".parse().unwrap());
    let answer = post_with(
        &one.url(),
        "/v1/agents/nobody/run",
        r#"{"query":"a"}"#,
        headers,
    )
    .await;
    assert_eq!(answer.status, 508);
}

#[tokio::test(start_paused = true)]
async fn headers_are_rewritten_and_bodies_are_forwarded_unchanged() {
    let listener = lab::listen();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let gateway = TestNode::new("gateway")
        .spec(NO_AGENTS)
        .peer("a", &url)
        .start()
        .await;
    let mut client = lab::connect(gateway.address()).await;
    client
        .write_all(
            b"POST /v1/agents/x/run?a=b HTTP/1.1\r\nhost: x\r\nconnection: keep-alive, x-drop\r\nx-drop: 1\r\nte: trailers\r\n\
              traceparent: 00-1-2-01\r\nx-forwarded-for: 10.0.0.9\r\ntransfer-encoding: chunked\r\n\r\n5\r\nfirst\r\n",
        )
        .await
        .unwrap();
    let (mut peer, _) = listener.accept().await.unwrap();
    let mut received = String::new();
    read_until(&mut peer, &mut received, "first").await;
    // The peer has the first chunk before the client sends the second.
    client.write_all(b"6\r\nsecond\r\n0\r\n\r\n").await.unwrap();
    read_until(&mut peer, &mut received, "0\r\n\r\n").await;
    let head = received.to_ascii_lowercase();
    assert!(
        head.starts_with("post /v1/agents/x/run?a=b http/1.1\r\n"),
        "{head}"
    );
    for kept in [
        "traceparent: 00-1-2-01",
        "x-forwarded-for: 10.0.0.9, 127.0.0.1",
        "via: 1.1 astromesh",
        "x-astromesh-hops: 1",
        "x-request-id: ",
        "x-astromesh-node-id: ",
    ] {
        assert!(head.contains(kept), "{kept}: {head}");
    }
    for dropped in ["x-drop", "te: trailers", "keep-alive"] {
        assert!(!head.contains(dropped), "{dropped}: {head}");
    }

    peer.write_all(b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\nkeep-alive: 1\r\ntransfer-encoding: chunked\r\n\r\n3\r\none\r\n").await.unwrap();
    let mut received = String::new();
    read_until(&mut client, &mut received, "one").await;
    assert!(
        received.contains("x-astromesh-routed-to: a") && !received.contains("keep-alive: 1"),
        "{received}"
    );
    peer.write_all(b"3\r\ntwo\r\n0\r\n\r\n").await.unwrap();
    read_until(&mut client, &mut received, "0\r\n\r\n").await;
    assert!(received.contains("two"));
}

#[tokio::test(start_paused = true)]
async fn a_request_that_a_peer_may_have_run_is_not_retried() {
    let listener = lab::listen();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            drop(stream.read(&mut [0; 4_096]).await);
        }
    });
    let gateway = TestNode::new("gateway")
        .spec(NO_AGENTS)
        .peer("a", &url)
        .start()
        .await;
    let answer = run(&gateway, "echo", "hello").await;
    assert_eq!(answer.status, 502);
    assert!(
        answer.detail().contains("outcome is unknown"),
        "{}",
        answer.detail()
    );
    assert_eq!(gateway.in_flight(), 0);
}

async fn read_until(stream: &mut TcpStream, received: &mut String, end: &str) {
    let mut buffer = [0; 4_096];
    while !received.contains(end) {
        let read = tokio::time::timeout(support::PATIENCE, stream.read(&mut buffer))
            .await
            .unwrap()
            .unwrap();
        assert!(read > 0, "closed after {received:?}");
        received.push_str(std::str::from_utf8(&buffer[..read]).unwrap());
    }
}

/// The gateway retries a request after a 404 only if the peer lacks the agent.
#[tokio::test(start_paused = true)]
async fn a_404_from_the_agent_itself_is_not_retried() {
    let runs = Arc::new(AtomicUsize::new(0));
    let server = agent_that_returns_404(Arc::clone(&runs)).await;
    let agent = format!("http: {{url: \"http://{server}/\"}}");
    let one = TestNode::new("one").agent("picky", &agent).start().await;
    let other = TestNode::new("other").agent("picky", &agent).start().await;
    let gateway = gateway(&[("one", &one), ("other", &other)]).await;
    let answer = run(&gateway, "picky", "anything").await;
    assert_eq!(answer.status, 404);
    assert_eq!(runs.load(Ordering::Relaxed), 1);
}

/// The gateway must not report the error of the client as an error of the peer.
#[tokio::test(start_paused = true)]
async fn a_malformed_request_body_returns_400() {
    let worker = start_node("worker", "").await;
    let gateway = gateway(&[("worker", &worker)]).await;
    let mut stream = lab::connect(gateway.address()).await;
    let head =
        "POST /v1/agents/echo/run HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\nzz\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut received = String::new();
    read_until(&mut stream, &mut received, "\r\n\r\n").await;
    assert!(received.starts_with("HTTP/1.1 400"), "{received}");
}

/// Starts an agent server that returns 404 for each run, and counts the runs.
async fn agent_that_returns_404(runs: Arc<AtomicUsize>) -> std::net::SocketAddr {
    let listener = lab::listen();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut received = String::new();
            read_until(&mut stream, &mut received, "\r\n\r\n").await;
            // A GET request is a health check, not a run.
            if !received.starts_with("GET ") {
                runs.fetch_add(1, Ordering::Relaxed);
                read_until(&mut stream, &mut received, "anything").await;
            }
            let answer =
                "HTTP/1.1 404 Not Found\r\ncontent-length: 2\r\nconnection: close\r\n\r\n{}";
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
    });
    address
}
