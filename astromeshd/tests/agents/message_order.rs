//! The messages of one conversation in a channel run in their order, and none is dropped for that.

use super::channels::{SECRET, send};
use super::protocol::{WITH_MODEL, server};
use crate::support::{STEADY, TestNode, eventually};
use astromeshd::Daemon;
use lab::servers::scripted::{MockServer, reply, text_response};
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A node whose model never answers `hang`, so that such a run takes `timeout` seconds.
async fn start(timeout: u64, callback: &MockServer) -> (Daemon, MockServer) {
    let model = server(|request| {
        let body = request.json();
        let last = body["messages"].as_array()?.last()?["content"].as_str()?;
        if last == "hang" {
            None
        } else {
            text_response(last)
        }
    })
    .await;
    let agent = format!("{WITH_MODEL}\n  orchestration: {{timeout_seconds: {timeout}}}");
    let channel = "agent: ana, secret_env: SECRET";
    let callback = format!("{{url: '{}', allow: [127.0.0.1]}}", callback.url("/"));
    let node = TestNode::new("solo")
        .mesh(STEADY)
        .model_server(&model)
        .channels(&format!("direct: {{{channel}}}"))
        .channels(&format!("chat: {{{channel}, callback: {callback}}}"))
        .agent("ana", &agent)
        .variable("SECRET", SECRET)
        .start()
        .await;
    (node, model)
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
async fn messages_wait_for_their_own_conversation_unless_many_do() {
    let callback = server(|_| reply(200, "text/plain", "")).await;
    let (node, _model) = start(5, &callback).await;
    for query in "hang 1 2 3 4 5 6 7 8 9".split(' ') {
        write(&node, "chat", "a", query).await;
    }
    eventually("one is answered", || !answers(&callback).is_empty()).await;
    write(&node, "chat", "b", "other").await;
    eventually("all are answered", || answers(&callback).len() == 11).await;
    assert_eq!(
        answers(&callback).join(" "),
        "9 other failed 1 2 3 4 5 6 7 8"
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_message_runs_after_a_bounded_wait_and_at_a_stop() {
    let callback = server(|_| reply(200, "text/plain", "")).await;
    let (node, _model) = start(1_000, &callback).await;
    write(&node, "chat", "a", "hang").await;
    write(&node, "chat", "a", "1").await;
    sleep(Duration::from_secs(121)).await;
    write(&node, "chat", "a", "2").await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(answers(&callback), ["1"]);
    node.stop().await;
    assert_eq!(answers(&callback)[..2], ["1", "2"]);
}

#[tokio::test(start_paused = true)]
async fn a_message_without_a_callback_runs_at_once() {
    let callback = server(|_| reply(200, "text/plain", "")).await;
    let (node, _model) = start(1_000, &callback).await;
    let second = async {
        sleep(Duration::from_secs(1)).await;
        let began = Instant::now();
        write(&node, "direct", "a", "0").await;
        assert_eq!(began.elapsed().as_secs(), 0);
    };
    tokio::select! {
        () = write(&node, "direct", "a", "hang") => panic!("it does not end"),
        () = second => {}
    }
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
