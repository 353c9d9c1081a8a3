//! What a session keeps, on the nodes and in Redis.

use super::protocol::{WITH_MODEL, last_post};
use crate::redis_server::RedisServer;
use crate::support::{CHAT, TestNode, post, run_with_headers};
use astromesh_core::http::Answer;
use astromeshd::Daemon;
use hyper::HeaderMap;
use lab::servers::scripted::{MockServer, text_response};
use serde_json::json;
use std::io::{Read, Write};
use std::net::TcpStream;

/// A node whose model numbers its answers.
struct Node {
    daemon: Daemon,
    model: MockServer,
}

impl Node {
    async fn start(agent: &str, spec: &str) -> Self {
        let model = MockServer::new(|_, before| text_response(&before.to_string())).await;
        let node = TestNode::new("solo")
            .model_server(&model)
            .agent("ana", &format!("{WITH_MODEL}\n  {agent}"))
            .spec(spec)
            .variable("ASTROMESH_MEMORY_PASSWORD", "hush");
        Self {
            daemon: node.start().await,
            model,
        }
    }

    async fn run(&self, query: &str, headers: HeaderMap) -> Answer {
        run_with_headers(&self.daemon, "ana", "s", query, headers).await
    }

    /// Returns the messages that the model gets for a run.
    async fn prompt(&self, query: &str, headers: HeaderMap) -> String {
        let answer = self.run(query, headers).await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
        let request = last_post(&self.model).json();
        let messages = request["messages"].as_array().unwrap().iter();
        let texts: Vec<_> = messages
            .map(|message| message["content"].as_str().unwrap())
            .collect();
        texts.join(" ")
    }

    async fn chat(&self) {
        let body = json!({"model": "agent/ana", "messages": [{"role": "user", "content": "hi"}]});
        let answer = post(&self.daemon, CHAT, &body.to_string()).await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
    }
}

fn command(server: &RedisServer, line: &str) -> String {
    let mut stream = TcpStream::connect(server.url.trim_start_matches("redis://")).unwrap();
    write!(stream, "AUTH hush\r\n{line}\r\nQUIT\r\n").unwrap();
    let mut replies = String::new();
    stream.read_to_string(&mut replies).unwrap();
    replies.lines().nth(1).unwrap().to_owned()
}

#[tokio::test(start_paused = true)]
async fn chats_push_out_no_session() {
    let node = Node::start("", "limits: {sessions: 1}").await;
    node.prompt("a", HeaderMap::new()).await;
    node.chat().await;
    assert_eq!(node.prompt("b", HeaderMap::new()).await, "a 0 b");
}

async fn assert_stable_prefix(agent: &str, spec: &str) {
    let node = Node::start(agent, spec).await;
    let mut prompts = Vec::new();
    for _ in 0..40 {
        prompts.push(node.prompt("a", HeaderMap::new()).await);
    }
    let misses = prompts
        .windows(2)
        .filter(|pair| !pair[1].starts_with(&pair[0]));
    assert_eq!(misses.count(), 4, "{prompts:#?}");
}

#[tokio::test(start_paused = true)]
async fn most_turns_of_a_full_session_keep_their_prefix() {
    assert_stable_prefix("", "limits: {session_messages: 30}").await;
    assert_stable_prefix("", "limits: {session_bytes: 1000}").await;
    assert_stable_prefix("orchestration: {history_bytes: 1000}", "").await;
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn most_turns_of_a_full_session_in_redis_keep_their_prefix() {
    let server = RedisServer::start();
    assert_stable_prefix(
        "",
        &format!(
            "memory: {{url: '{}'}}\nlimits: {{session_messages: 30}}",
            server.url
        ),
    )
    .await;
}

/// Sends the attempts at three runs as a gateway does. The second attempt at each gets the stored answer.
async fn assert_one_turn_for_each_run(spec: &str) {
    let node = Node::start("", spec).await;
    for (run, is_resumed, expected) in [
        ("x", false, "a"),
        ("x", true, "a"),
        ("y", true, "a 0 a"),
        ("y", false, "a 0 a"),
        ("z", false, "a 0 a 1 a"),
    ] {
        let mut headers = HeaderMap::new();
        headers.insert("x-astromesh-run", run.parse().unwrap());
        if is_resumed {
            headers.insert("x-astromesh-resumed", "true".parse().unwrap());
        }
        assert_eq!(node.prompt("a", headers).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_resumed_run_stores_one_turn() {
    assert_one_turn_for_each_run("").await;
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn a_resumed_run_stores_one_turn_in_redis() {
    let server = RedisServer::start();
    assert_one_turn_for_each_run(&format!("memory: {{url: '{}'}}", server.url)).await;
    assert_eq!(command(&server, "XLEN astromesh/default/ana/s"), ":3");
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn after_a_refused_turn_no_run_begins_until_redis_stores_again() {
    let server = RedisServer::start();
    let memory = |required| format!("memory: {{url: '{}', required: {required}}}", server.url);
    let node = Node::start("", &memory(true)).await;
    let optional = Node::start("", &memory(false)).await;
    node.prompt("a", HeaderMap::new()).await;
    command(&server, "CONFIG SET maxmemory 1");
    for status in [502, 503, 503] {
        let answer = node.run("b", HeaderMap::new()).await;
        assert_eq!(answer.status, status);
        assert!(
            answer.detail().contains("it is full"),
            "{}",
            answer.detail()
        );
        assert_eq!(optional.prompt("b", HeaderMap::new()).await, "a 0 b");
    }
    assert_eq!(node.model.requests().len(), 2);
    node.chat().await;
    command(&server, "CONFIG SET maxmemory 0");
    assert_eq!(node.prompt("c", HeaderMap::new()).await, "a 0 c");
    assert_eq!(command(&server, "DBSIZE"), ":1");
}
