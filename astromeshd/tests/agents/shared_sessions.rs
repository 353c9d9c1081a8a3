//! Tests session history on a Redis server: every worker can continue a session, and errors name an unreachable server.

use crate::redis_server;
use crate::support::{QUICK, TestNode, kill_and_wait, node_that_ran, post, wait_for_members};
use astromeshd::Daemon;
use lab::servers::scripted::{MockServer, text_response};
use redis_server::RedisServer;
use serde_json::json;
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::Instant;

/// A worker that hosts the agent `ana`, and the folder with the file of its password.
async fn worker(
    name: &str,
    model: &MockServer,
    seeds: &[&Daemon],
    memory: &str,
) -> (Daemon, TempDir) {
    let secrets = TempDir::new().unwrap();
    let password = secrets.path().join("password");
    std::fs::write(&password, "hush\n").unwrap();
    let url = model.url("/v1");
    let node = TestNode::new(name)
        .mesh(QUICK)
        .seeds(seeds)
        .agent("ana", "model: {primary: {provider: openai, model: m}}")
        .provider(&format!(
            "{{name: openai, base_url: '{url}', models: ['*']}}"
        ))
        .spec(&format!("memory: {{{memory}}}"))
        .limits("session_messages: 4")
        .variable("ASTROMESH_MEMORY_PASSWORD_FILE", password.to_str().unwrap());
    (node.start().await, secrets)
}

const RUN: &str = "/v1/agents/ana/run";

#[tokio::test]
#[ignore = "needs redis-server"]
async fn a_session_survives_the_worker_that_ran_it() {
    let server = RedisServer::start();
    let model = MockServer::new(|_, before| text_response(&format!("answer {before}"))).await;
    let memory = format!("url: '{}'", server.url);
    let (first, _first) = worker("first", &model, &[], &memory).await;
    let (second, _second) = worker("second", &model, &[&first], &memory).await;
    wait_for_members(&[&first, &second]).await;
    let turn = |query: &str| json!({"query": query, "session_id": "s"}).to_string();
    let mut ran_by = String::new();
    for query in ["hi", "my name is Eve", "and yours?"] {
        ran_by = node_that_ran(&post(&second, RUN, &turn(query)).await);
    }
    let (owner, other) = match ran_by.as_str() {
        "first" => (first, second),
        _ => (second, first),
    };
    kill_and_wait(owner).await;
    let answer = post(&other, RUN, &turn("what is my name?")).await;
    assert_ne!(node_that_ran(&answer), ran_by);
    let request = model.requests()[3].json();
    let messages = request["messages"].as_array().unwrap().iter();
    let texts: Vec<_> = messages.map(|message| &message["content"]).collect();
    let expected = [
        "my name is Eve",
        "answer 1",
        "and yours?",
        "answer 2",
        "what is my name?",
    ];
    assert_eq!(texts, expected, "the history is cut to `session_messages`");
    other.kill().await;
}

#[tokio::test(start_paused = true)]
async fn without_redis_runs_fail_unless_the_history_is_optional() {
    let model = MockServer::new(|_, _| text_response("hello")).await;
    // No server listens at this address.
    let url = "redis://127.0.0.1:1";
    for (required, status) in [
        ("", 503),
        (", required: true", 503),
        (", required: false", 200),
    ] {
        let memory = format!("url: '{url}'{required}");
        let (node, _secrets) = worker("solo", &model, &[], &memory).await;
        let began = Instant::now();
        let answer = post(&node, RUN, r#"{"query": "hi", "session_id": "s"}"#).await;
        assert_eq!(answer.status, status, "{required}");
        assert!(status == 200 || answer.detail().contains(url));
        assert!(began.elapsed() < Duration::from_secs(30));
        node.kill().await;
    }
    assert_eq!(
        model.requests().len(),
        1,
        "no agent runs without its history if the history is required"
    );
}
