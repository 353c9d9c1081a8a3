//! Tests running an agent: the request, the response and the errors.

use crate::support::{
    Reports, TestNode, eventually, get, node_that_ran, post, post_with, run, start_node,
};
use astromesh_core::api::{AgentList, RunAnswer};
use astromeshd::Daemon;
use hyper::{HeaderMap, Method};
use lab::servers::scripted::{MockServer, ReceivedRequest, reply};
use maia::Url;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A server that passes health checks, and answers each run with `answer`. It closes the connection after one request.
async fn agent_server(answer: &'static str) -> SocketAddr {
    let listener = lab::listen();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut seen = vec![0; 64 * 1_024];
                drop(stream.read(&mut seen).await);
                let healthy = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
                let answer = if seen.starts_with(b"GET ") {
                    healthy
                } else {
                    answer
                };
                drop(stream.write_all(answer.as_bytes()).await);
            });
        }
    });
    address
}

/// The HTTP agent stores the conversation by session id, so its first request must have one.
#[tokio::test(start_paused = true)]
async fn an_http_agent_receives_the_session_id_and_the_request_id() {
    let server =
        MockServer::new(|_, _| reply(200, "application/json", r#"{"answer":"yes"}"#)).await;
    let daemon = node_with_server(server.address).await;
    let body = r#"{"query":"hello","session_id":null,"more":[1]}"#;
    let mut headers = HeaderMap::new();
    headers.insert("x-request-id", "mine".parse().unwrap());
    let path = "/v1/agents/served/run";
    let answer = post_with(&daemon.url(), path, body, headers).await;
    let answer: RunAnswer = answer.json().unwrap();
    let runs = server.requests();
    let run = runs
        .iter()
        .find(|request| request.method == "POST")
        .unwrap();
    assert_eq!(run.json()["session_id"], answer.session_id.as_str());
    assert_eq!(run.json()["more"], serde_json::json!([1]));
    assert_eq!(run.headers["x-request-id"], "mine");
}

/// Starts a node with the agent `served`, which runs on `server`.
async fn node_with_server(server: SocketAddr) -> Daemon {
    let agent = format!("http: {{url: \"http://{server}/ask\"}}");
    TestNode::new("solo").agent("served", &agent).start().await
}

#[tokio::test(start_paused = true)]
async fn echo_answers_with_the_query() {
    let daemon = start_node("sölo 1", "").await;
    let body = r#"{"query":"what is this","session_id":"s-1","context":{"a":1},"unknown":true}"#;
    let mut headers = HeaderMap::new();
    headers.insert("x-request-id", "mine".parse().unwrap());
    let answer = post_with(&daemon.url(), "/v1/agents/echo/run", body, headers).await;
    assert_eq!(answer.status, 200);
    assert_eq!(answer.headers["x-astromesh-node"], "s%C3%B6lo%201");
    assert_eq!(answer.headers["x-astromesh-routed-to"], "s%C3%B6lo%201");
    assert_eq!(answer.headers["x-request-id"], "mine");
    let run: RunAnswer = answer.json().unwrap();
    assert_eq!(
        (run.answer.as_str(), run.session_id.as_str()),
        ("what is this", "s-1")
    );
    assert_eq!((run.node.as_str(), run.model.as_str()), ("sölo 1", "echo"));
    assert_eq!(run.usage.total_tokens, 6);
    let list: AgentList = get(&daemon, "/v1/agents").await.json().unwrap();
    assert_eq!(list.agents.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn echo_streams_events_if_stream_is_true() {
    let daemon = start_node("solo", "").await;
    let answer = post(
        &daemon,
        "/v1/agents/echo/run",
        r#"{"query":"one two three","stream":true}"#,
    )
    .await;
    assert_eq!(answer.headers["content-type"], "text/event-stream");
    assert_eq!(answer.headers["x-accel-buffering"], "no");
    let text = String::from_utf8(answer.body).unwrap();
    let events: Vec<_> = text
        .split_terminator("\n\n")
        .map(|event| event.strip_prefix("data: ").unwrap())
        .collect();
    assert_eq!(*events.last().unwrap(), "[DONE]");
    let whole: RunAnswer = serde_json::from_str(events[events.len() - 2]).unwrap();
    assert_eq!(whole.answer, "one two three");
    assert!(events.len() > 3, "{events:?}");
}

#[tokio::test(start_paused = true)]
async fn an_invalid_run_request_returns_4xx_with_the_reason() {
    let daemon = start_node("solo", "").await;
    let nul = "\0".repeat(100);
    for (path, body, status, expected) in [
        ("/v1/agents/echo/run", "", 400, "body"),
        ("/v1/agents/echo/run", "not json", 400, "body"),
        ("/v1/agents/echo/run", nul.as_str(), 400, "body"),
        ("/v1/agents/echo/run", "[1]", 400, "object"),
        ("/v1/agents/echo/run", "{}", 400, "query"),
        ("/v1/agents/echo/run", r#"{"query":null}"#, 400, "query"),
        ("/v1/agents/echo/run", r#"{"query":["a"]}"#, 400, "query"),
        (
            "/v1/agents/echo/run",
            r#"{"query":"a","session_id":{}}"#,
            400,
            "session_id",
        ),
        (
            "/v1/agents/echo/run",
            r#"{"query":"a","stream":1}"#,
            400,
            "stream",
        ),
        ("/v1/agents/nobody/run", r#"{"query":"a"}"#, 404, "nobody"),
        ("/v1/agents/a%20b/run", r#"{"query":"a"}"#, 404, "a%20b"),
        ("/v1/agents/%ff/run", r#"{"query":"a"}"#, 404, "%ff"),
        ("/v1/agents//run", r#"{"query":"a"}"#, 404, "/run"),
        ("/v1/agents/echo/run/more", r#"{"query":"a"}"#, 405, "POST"),
        ("/v1/agentsx", "{}", 404, "/v1/agentsx"),
        ("/nowhere", "{}", 404, "/nowhere"),
        ("/v1/agents", "{}", 405, "GET"),
        ("/healthz", "{}", 405, "GET"),
    ] {
        let answer = post(&daemon, path, body).await;
        let detail = answer.detail();
        assert!(
            answer.status == status && detail.contains(expected),
            "{path} {body:?}: {} {detail}",
            answer.status
        );
    }
    let answer = get(&daemon, "/v1/agents/echo/run").await;
    assert_eq!(
        (answer.status.as_u16(), &answer.headers["allow"]),
        (405, &"POST".parse().unwrap())
    );
}

#[tokio::test(start_paused = true)]
async fn a_body_may_have_the_byte_order_mark_of_windows() {
    let node = start_node("solo", "").await;
    for (path, body) in [
        ("/v1/agents/echo/run", r#"{"query":"Größe"}"#),
        (
            "/v1/chat/completions",
            r#"{"model":"echo","messages":[{"role":"user","content":"Größe"}]}"#,
        ),
    ] {
        let answer = post(&node, path, &format!("\u{feff}{body}")).await;
        let text = String::from_utf8_lossy(&answer.body);
        assert!(answer.status == 200 && text.contains("Größe"), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_request_that_is_too_large_returns_413() {
    let daemon = start_node("solo", "").await;
    let body = format!("{{\"query\":\"{}\"}}", "x".repeat(9 * 1_024 * 1_024));
    // The gateway may respond and close the connection while the body is still being sent, so only the head is sent.
    let mut stream = lab::connect(daemon.address()).await;
    let head = format!(
        "POST /v1/agents/echo/run HTTP/1.1\r\nhost: x\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut answer = [0; 12];
    stream.read_exact(&mut answer).await.unwrap();
    assert_eq!(&answer, b"HTTP/1.1 413");
}

#[tokio::test(start_paused = true)]
async fn the_response_of_an_http_agent_is_returned_with_all_fields() {
    let server = agent_server(
        "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: 28\r\n\r\n{\"answer\":\"yes\",\"extra\":[1]}",
    )
    .await;
    let daemon = node_with_server(server).await;
    let answer = run(&daemon, "served", "hello").await;
    assert_eq!(node_that_ran(&answer), "solo");
    let run: RunAnswer = answer.json().unwrap();
    assert_eq!(run.answer, "yes");
    assert_eq!(answer.json::<serde_json::Value>().unwrap()["extra"][0], 1);
}

#[tokio::test(start_paused = true)]
async fn a_4xx_response_of_an_http_agent_is_returned_to_the_client() {
    let server = agent_server(
        "HTTP/1.1 422 Unprocessable\r\ncontent-type: application/json\r\ncontent-length: 16\r\n\r\n{\"detail\":\"hmm\"}",
    )
    .await;
    let answer = run(&node_with_server(server).await, "served", "hello").await;
    assert_eq!(
        (answer.status.as_u16(), answer.detail().as_str()),
        (422, "hmm")
    );
    // It is no error of the mesh.
    let named = answer.headers["x-astromesh-agent-server"].to_str();
    assert_eq!(named.unwrap(), format!("http://{server}/ask"));
}

#[tokio::test(start_paused = true)]
async fn a_failed_http_agent_returns_a_5xx_status_with_the_reason() {
    for (answer, expected) in [
        (
            "HTTP/1.1 302 Found\r\nlocation: /else\r\ncontent-length: 0\r\n\r\n",
            "redirects",
        ),
        (
            "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: 2\r\n\r\n[]",
            "object",
        ),
        (
            "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: 2\r\n\r\n{}",
            "answer",
        ),
        ("", "the connection broke"),
    ] {
        let answer = run(
            &node_with_server(agent_server(answer).await).await,
            "served",
            "hello",
        )
        .await;
        assert_eq!(answer.status, 502);
        assert!(answer.detail().contains(expected), "{}", answer.detail());
    }
    let closed = lab::free_address();
    let answer = run(&node_with_server(closed).await, "served", "hello").await;
    assert!(
        answer.status == 503 && answer.detail().contains("refused"),
        "{}",
        answer.detail()
    );
}

#[tokio::test(start_paused = true)]
async fn no_request_stays_in_flight_after_its_client_disconnects() {
    // It answers health checks, and no run.
    let answer = |request: &ReceivedRequest| {
        (request.method == Method::GET).then(|| reply(200, "text/plain", ""))
    };
    let server = MockServer::new(move |request, _| answer(request).flatten()).await;
    let worker = node_with_server(server.address).await;
    let gateway = TestNode::new("gateway")
        .services("agents: false")
        .peer("worker", worker.url())
        .start()
        .await;
    let body = r#"{"query":"hello"}"#;
    let request = format!(
        "POST /v1/agents/served/run HTTP/1.1\r\nhost: x\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut clients = Vec::new();
    for _ in 0..100 {
        let mut stream = lab::connect(gateway.address()).await;
        stream.write_all(request.as_bytes()).await.unwrap();
        clients.push(stream);
    }
    eventually("all requests are in flight", || {
        gateway.in_flight() == 100 && worker.in_flight() == 100
    })
    .await;
    let status = gateway.status().await;
    assert_eq!(
        (status.requests.active, status.requests.forwarded),
        (0, 100)
    );
    drop(clients);
    eventually("no request is in flight", || {
        gateway.in_flight() == 0 && worker.in_flight() == 0
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_error_for_a_port_in_use_names_the_address_and_the_program() {
    let daemon = start_node("solo", "").await;
    let settings = TestNode::new("other")
        .port(daemon.address().port())
        .settings();
    let error = Daemon::start(settings).await.unwrap_err();
    assert!(!error.is_configuration());
    let text = error.to_string();
    for part in [
        daemon.address().to_string(),
        format!("process {}", std::process::id()),
    ] {
        assert!(text.contains(&part), "{text}");
    }
    let url: Url = daemon.url();
    daemon.stop().await;
    assert!(
        TcpStream::connect(("127.0.0.1", url.port())).await.is_err(),
        "the listener is closed"
    );
}

/// Each thread has its own connections to other nodes. All threads end with the daemon.
#[tokio::test]
async fn no_request_is_lost_or_miscounted_with_several_threads() {
    const CLIENTS: usize = 12;
    let worker = start_node("worker", "api: {threads: 3}").await;
    let gateway = std::sync::Arc::new(
        TestNode::new("gateway")
            .api("threads: 3")
            .services("agents: false")
            .peer("worker", worker.url())
            .start()
            .await,
    );
    let mut clients = tokio::task::JoinSet::new();
    for _ in 0..CLIENTS {
        let gateway = std::sync::Arc::clone(&gateway);
        clients.spawn(async move {
            for _ in 0..20 {
                let answer = run(&gateway, "echo", "hello").await;
                assert_eq!(
                    (answer.status.as_u16(), node_that_ran(&answer).as_str()),
                    (200, "worker")
                );
            }
        });
    }
    clients.join_all().await;
    eventually("no request is in flight", || gateway.in_flight() == 0).await;
    let status = get(&gateway, "/v1/system/status").await;
    let status = status.json::<serde_json::Value>().unwrap();
    assert_eq!(status["requests"]["total"]["forwarded"], 20 * CLIENTS);
    let gateway = std::sync::Arc::into_inner(gateway).expect("all clients have ended");
    let (gateway_address, worker_address) = (gateway.address(), worker.address());
    gateway.stop().await;
    worker.kill().await;
    for address in [gateway_address, worker_address] {
        assert!(TcpStream::connect(address).await.is_err());
    }
}
