//! The messages of one conversation in a channel run in their order, and none is dropped for that.

use super::channels::{SECRET, send};
use super::protocol::{WITH_MODEL, server};
use crate::support::agent_nodes::http_agent;
use crate::support::{STEADY, TestNode, eventually, settle};
use astromeshd::Daemon;
use lab::servers::scripted::{MockServer, reply, reply_json, text_response};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::sleep;

/// A node whose model never answers `hang`, so that such a run takes `timeout` seconds. The server of the agent `bob` does not either.
async fn start(timeout: u64, callback: &MockServer) -> (Daemon, MockServer) {
    let model = server(|request| {
        let Ok(body) = serde_json::from_str::<Value>(&request.body) else {
            return reply(200, "text/plain", "");
        };
        let Some(messages) = body["messages"].as_array() else {
            return reply_json(200, &json!({"answer": body["query"]}))
                .filter(|_| body["query"] != "hang");
        };
        let last = messages.last()?["content"].as_str()?;
        text_response(last).filter(|_| last != "hang")
    })
    .await;
    let agent = format!("{WITH_MODEL}\n  orchestration: {{timeout_seconds: {timeout}}}");
    let node = with_channels("solo", callback)
        .model_server(&model)
        .agent("ana", &agent);
    let node = node.agent("bob", &http_agent(&model, "/run", ""));
    (node.start().await, model)
}

fn with_channels(name: &str, callback: &MockServer) -> TestNode {
    let callback = format!("{{url: '{}', allow: [127.0.0.1]}}", callback.url("/"));
    let channel = format!("secret_env: SECRET, callback: {callback}");
    TestNode::new(name)
        .mesh(STEADY)
        .channels(&format!("chat: {{agent: ana, {channel}}}"))
        .channels(&format!("server: {{agent: bob, {channel}}}"))
        .variable("SECRET", SECRET)
}

async fn write(node: &Daemon, channel: &str, session: &str, query: &str) {
    send(
        node,
        channel,
        &json!({"query": query, "session_id": session}).to_string(),
    )
    .await;
}

fn answers(callback: &MockServer) -> Vec<String> {
    let bodies = callback
        .requests()
        .into_iter()
        .map(|request| request.json());
    bodies
        .map(|body| {
            body["body"]["answer"]
                .as_str()
                .unwrap_or("failed")
                .to_owned()
        })
        .collect()
}

#[tokio::test(start_paused = true)]
async fn messages_wait_only_for_their_own_conversation() {
    let callback = server(|_| reply(200, "text/plain", "")).await;
    let (node, _model) = start(5, &callback).await;
    for query in "hang 1 2 3 4 5 6 7 8 9 10".split(' ') {
        write(&node, "chat", "a", query).await;
    }
    write(&node, "chat", "b", "other").await;
    eventually("all are answered", || answers(&callback).len() == 12).await;
    assert_eq!(
        answers(&callback).join(" "),
        "other failed 1 2 3 4 5 6 7 8 9 10"
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_message_for_a_server_runs_after_a_bounded_wait_and_at_a_stop() {
    let callback = server(|_| reply(200, "text/plain", "")).await;
    let (node, _model) = start(1_000, &callback).await;
    for (queries, seconds) in [(["hang", "1"], 122), (["hang", "2"], 60)] {
        for query in queries {
            write(&node, "server", "a", query).await;
        }
        sleep(Duration::from_secs(seconds)).await;
    }
    assert_eq!(answers(&callback), ["1"]);
    node.stop().await;
    assert_eq!(answers(&callback)[..2], ["1", "2"]);
}

#[tokio::test(start_paused = true)]
async fn a_message_outwaits_the_runs_of_other_gateways() {
    let callback = server(|_| reply(200, "text/plain", "")).await;
    let (node, _model) = start(5, &callback).await;
    let mut gateways = Vec::new();
    for name in ["one", "two"] {
        let gateway = with_channels(name, &callback).seed(&node);
        gateways.push(gateway.services("agents: false").start().await);
    }
    settle(&[&node, &gateways[0], &gateways[1]]).await;
    for (node, query) in [(&node, "hang"), (&gateways[0], "hang"), (&gateways[1], "1")] {
        write(node, "chat", "a", query).await;
        sleep(Duration::from_secs(1)).await;
    }
    eventually("all are answered", || answers(&callback).len() == 3).await;
    assert_eq!(answers(&callback), ["failed", "failed", "1"]);
}

#[tokio::test(start_paused = true)]
async fn waiting_messages_leave_deliveries_for_other_conversations() {
    let callback = server(|_| reply(200, "text/plain", "")).await;
    let (node, _model) = start(1_000, &callback).await;
    for session in 0..8 {
        for query in "hang 1 2 3 4 5 6 7".split(' ') {
            write(&node, "chat", &session.to_string(), query).await;
        }
    }
    sleep(Duration::from_secs(1)).await;
    assert_eq!(send(&node, "chat", r#"{"query":"hi"}"#).await.status, 202);
}
