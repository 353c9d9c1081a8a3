//! What clients and operators are told when a node or a server is gone: the reason, broken responses, and lost conversations.

use crate::support::provider_node::{KEY, openai};
use crate::support::{
    CHAT, QUICK, Reports, TestNode, eventually, get, kill_and_wait, post, run, settle,
    wait_for_members,
};
use astromesh_core::api::RunAnswer;
use astromesh_core::http::{Answer, CallError, Client, full};
use astromesh_core::report::mesh_summary::problems;
use astromeshd::Daemon;
use hyper::Request;
use lab::servers::raw::{Mock, Step, part, stream};
use lab::servers::scripted::{MockServer, text_response};
use lab::{ok_if, within};
use serde_json::json;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

const HELLO: &str = r#"{"model":"m","stream":true,"messages":[{"role":"user","content":"hi"}]}"#;

/// A node without agents and models.
async fn gateway(mesh: &str) -> Daemon {
    TestNode::new("gateway")
        .mesh(mesh)
        .services("agents: false, inference: false")
        .start()
        .await
}

fn worker_of(gateway: &Daemon, name: &str, provider: &str) -> TestNode {
    TestNode::new(name)
        .seed(gateway)
        .provider(provider)
        .variables(&[KEY])
}

/// Repeats a request until the response has this status and names this reason.
async fn wait_for(request: impl AsyncFn() -> Answer, status: u16, reason: &str) {
    eventually(reason, async || {
        let answer = request().await;
        let detail = answer.detail();
        let is_expected = answer.status == status && detail.contains(reason);
        assert!(is_expected || answer.status != 404, "{detail}");
        ok_if(is_expected, (answer.status, detail))
    })
    .await;
}

async fn answer_checks(listener: TcpListener) {
    while let Ok((mut stream, _)) = listener.accept().await {
        let _ = stream.read(&mut [0; 1_024]).await;
        let _ = stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n").await;
    }
}

#[tokio::test(start_paused = true)]
async fn what_a_node_had_is_unavailable_and_not_unknown() {
    let listener = lab::listen();
    let address = listener.local_addr().unwrap();
    let server = tokio::spawn(answer_checks(listener));
    let agent = format!("http: {{url: 'http://{address}/'}}");
    let models = Mock::with(&["m"]).await;
    let gateway = gateway(QUICK).await;
    let worker = worker_of(&gateway, "one", &openai("p", &models))
        .mesh(QUICK)
        .agent("ana", &agent)
        .start()
        .await;
    wait_for_members(&[&gateway, &worker]).await;
    let hosts = |count| {
        let (name, gateway) = ("ana".parse().unwrap(), &gateway);
        move || gateway.view().unwrap().with_agent(&name).count() == count
    };
    eventually("the agent is advertised", hosts(1)).await;
    let ask_agent = async || run(&gateway, "ana", "hi").await;
    let ask_model = async || post(&gateway, CHAT, HELLO).await;

    server.abort();
    eventually("the agent is no longer advertised", hosts(0)).await;
    wait_for(ask_agent, 503, "one: its server at").await;
    let described = async || get(&gateway, "/v1/agents/ana").await;
    wait_for(described, 503, "one: its server at").await;

    worker.stop().await;
    wait_for(ask_agent, 503, "one: no longer in the mesh").await;
    wait_for(ask_model, 503, "one: no longer in the mesh").await;
    let answer = post(&gateway, CHAT, HELLO).await;
    assert!(answer.headers.contains_key("retry-after"));

    assert_eq!(run(&gateway, "bob", "hi").await.status, 404);
    let other = HELLO.replace(r#""m""#, r#""n""#);
    assert_eq!(post(&gateway, CHAT, &other).await.status, 404);
    gateway.kill().await;
}

/// Begins a stream as Python's `http.server` does, and never ends it.
async fn stream_with_http_1_0(listener: TcpListener) {
    let mut open = Vec::new();
    while let Ok((mut stream, _)) = listener.accept().await {
        let mut request = [0; 4_096];
        let _ = stream.read(&mut request).await;
        let start = b"HTTP/1.0 200 OK\r\ncontent-type: text/event-stream\r\n\r\ndata: {}\n\n";
        let _ = stream.write_all(start).await;
        // A health check needs a whole response.
        if request.starts_with(b"POST") {
            open.push(stream);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_of_an_http_1_0_server_does_not_look_complete_when_its_node_dies() {
    let listener = lab::listen();
    let address = listener.local_addr().unwrap();
    tokio::spawn(stream_with_http_1_0(listener));
    let node = TestNode::new("one")
        .agent("ana", &format!("http: {{url: 'http://{address}/'}}"))
        .start()
        .await;
    eventually("the agent is available", async || {
        get(&node, "/v1/agents/ana").await.status == 200
    })
    .await;
    let body = full(r#"{"query": "hi", "stream": true}"#);
    let request = Request::post("/v1/agents/ana/run").body(body).unwrap();
    let client = Client::new(Duration::from_secs(10));
    let mut response = client.open_request(&node.url(), request).await.unwrap();
    assert_eq!(response.status(), 200);
    assert!(response.next().await.unwrap().is_some());
    kill_and_wait(node).await;
    let rest = response.whole().await;
    assert!(matches!(rest, Err(CallError::Broken { .. })), "{rest:?}");
}

async fn status_problems(node: &Daemon) -> Vec<String> {
    let status = node.status().await;
    let problems = problems(&status.mesh.unwrap()).into_iter();
    problems.map(|problem| problem.text).collect()
}

/// With the usual times, a node is suspect only 15 s after its last heartbeat.
#[tokio::test(start_paused = true)]
async fn a_node_that_breaks_off_a_response_is_tested_at_once() {
    let models = Mock::with(&["m"]).await;
    models.respond_with(vec![stream(), part("data: {}\n\n"), Step::Await]);
    let gateway = gateway("").await;
    let worker = worker_of(&gateway, "one", &openai("p", &models))
        .mesh("gossip_interval: 2")
        .start()
        .await;
    settle(&[&gateway, &worker]).await;

    let mut connection = lab::connect(gateway.address()).await;
    let length = HELLO.len();
    let request =
        format!("POST {CHAT} HTTP/1.1\r\nhost: a\r\ncontent-length: {length}\r\n\r\n{HELLO}");
    connection.write_all(request.as_bytes()).await.unwrap();
    let mut received = Vec::new();
    while !received.ends_with(b"data: {}\n\n\r\n") {
        assert_ne!(connection.read_buf(&mut received).await.unwrap(), 0);
    }
    assert_eq!(status_problems(&gateway).await, [""; 0]);
    worker.kill().await;
    // The ordinary health check would begin after a pause of a second, and give another reason.
    let is_tested = |problem: &String| {
        problem.starts_with("one ejected for ")
            && problem.contains("it closed the connection during a response")
    };
    within(
        Duration::from_millis(250),
        "the node is ejected",
        async || status_problems(&gateway).await.iter().any(is_tested),
    )
    .await;
    gateway.kill().await;
}

#[tokio::test(start_paused = true)]
async fn an_answer_says_that_the_conversation_is_lost() {
    let model = MockServer::new(|_, _| text_response("hello")).await;
    let gateway = gateway(QUICK).await;
    let agent = "model: {primary: {provider: p, model: m}}";
    let provider = format!("{{name: p, base_url: '{}', models: [m]}}", model.url("/v1"));
    let worker = |name| {
        let node = worker_of(&gateway, name, &provider).mesh(QUICK);
        node.agent("ana", agent).start()
    };
    let mut workers = Vec::new();
    for name in ["one", "two"] {
        workers.push(worker(name).await);
    }
    wait_for_members(&[&gateway, &workers[0], &workers[1]]).await;
    let ask = async |session: Option<&str>| {
        let body = json!({"query": "hi", "session_id": session}).to_string();
        let answer = post(&gateway, "/v1/agents/ana/run", &body).await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
        let answer: RunAnswer = answer.json().unwrap();
        let steps = answer.steps.iter();
        let lost: Vec<_> = steps
            .filter(|step| step["type"] == "history")
            .cloned()
            .collect();
        (answer.session_id, lost)
    };
    let (session, lost) = ask(None).await;
    assert_eq!((lost, ask(Some(&session)).await.1), (vec![], vec![]));
    for worker in std::mem::take(&mut workers) {
        kill_and_wait(worker).await;
    }
    workers.push(worker("three").await);
    eventually("the gateway sees the new worker", || {
        gateway.view().unwrap().members.iter().any(|member| {
            member.name().as_str() == "three" && member.confirmed && !member.agents().is_empty()
        })
    })
    .await;
    let (_, lost) = ask(Some(&session)).await;
    assert_eq!((lost.len(), &lost[0]["removed_turns"]), (1, &json!(1)));
    let reason = lost[0]["reason"].as_str().unwrap();
    assert!(
        reason.contains("the nodes that had it have stopped"),
        "{reason}"
    );
    assert!(ask(Some(&session)).await.1.is_empty(), "it has begun again");
    let status = workers[0].status().await;
    assert_eq!(status.node.sessions.lost, 1);
    let metrics = workers[0].metrics().await;
    assert!(
        metrics.contains("\nastromesh_sessions_lost_total 1\n"),
        "{metrics}"
    );
    gateway.kill().await;
}
