//! A question that does not fit the context window is a mistake of its client, and no failure of the agent.

use super::protocol::{Reply, WITH_MODEL, node, server};
use crate::support::{CHAT, Reports, post, run};
use astromesh_core::api::ServiceState;
use lab::servers::scripted::{ReceivedRequest, call_response, reply, reply_json, text_response};
use serde_json::json;
use std::time::Duration;
use tokio::time::sleep;

const TOO_LONG: &str = "This model's maximum context length is 500 tokens.";

fn error(request: &ReceivedRequest, status: u16, message: &str) -> Reply {
    let error = json!({"error": {"message": message}});
    if status == 200 && request.json()["stream"] == true {
        return reply(200, "text/event-stream", format!("data: {error}\n\n"));
    }
    reply_json(status, &error)
}

#[tokio::test(start_paused = true)]
async fn a_long_question_gets_400_and_a_long_history_is_trimmed() {
    let long = "word ".repeat(500);
    let long_message = |role: &str| json!({"role": role, "content": long});
    let hello = json!({"role": "user", "content": "hello"});
    for status in [400, 413, 422, 500, 200] {
        let model = server(move |request| match request.body.len() {
            ..2_000 => text_response("yes"),
            _ => error(request, status, TOO_LONG),
        })
        .await;
        let node = node(&model, &[("ana", WITH_MODEL)], &[]).await;
        for (path, mut body, expected) in [
            (
                CHAT,
                json!({"messages": [hello, long_message("assistant"), hello]}),
                200,
            ),
            (
                CHAT,
                json!({"messages": [hello, long_message("assistant")]}),
                400,
            ),
            (CHAT, json!({"messages": [long_message("user")]}), 400),
            (
                CHAT,
                json!({"messages": [long_message("system"), hello]}),
                400,
            ),
            ("/v1/agents/ana/run", json!({"query": long}), 400),
            (
                "/v1/agents/ana/run",
                json!({"query": "hello", "context": long}),
                400,
            ),
        ] {
            for stream in [false, true] {
                (body["model"], body["stream"]) = (json!("agent/ana"), json!(stream));
                let answer = post(&node, path, &body.to_string()).await;
                let text = String::from_utf8(answer.body).unwrap();
                assert_eq!(answer.status, expected, "{status}, stream {stream}: {text}");
                assert_eq!(text.contains(TOO_LONG), expected == 400, "{text}");
            }
        }
        sleep(Duration::from_secs(2)).await;
        let services = node.health().await.services;
        let agent = services.iter().find(|it| it.name == "ana").unwrap();
        assert_eq!(agent.state, ServiceState::Healthy, "{status}");
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_client_is_not_blamed_for_other_causes() {
    let spec = format!("{WITH_MODEL}\n  tools: [{{name: datetime_now}}]");
    for (cause, words, status, message, expected) in [
        ("the agent's own prompt", 1, 400, TOO_LONG, 502),
        ("a tool", 500, 400, TOO_LONG, 502),
        (
            "other requests",
            500,
            500,
            "Context size has been exceeded.",
            502,
        ),
        (
            "a quota",
            500,
            403,
            "The token limit of this key is reached.",
            502,
        ),
        ("a timeout", 500, 504, "The request took too long.", 504),
    ] {
        let model = server(move |request| {
            if cause == "a tool" && request.json()["messages"][1].is_null() {
                return call_response(&[("datetime_now", json!({}))]);
            }
            error(request, status, message)
        })
        .await;
        let node = node(&model, &[("ana", &spec)], &[]).await;
        let answer = run(&node, "ana", &"word ".repeat(words)).await;
        assert_eq!(answer.status, expected, "{cause}: {}", answer.detail());
        node.stop().await;
    }
}
