//! Agents read what real programs write, and write what strict programs read.

use super::{has_tool_result, last_message};
use crate::agents::protocol::{WITH_MODEL, last_post, node, server};
use crate::support::agent_nodes::http_agent;
use crate::support::post;
use astromesh_core::config::agent::Agent;
use lab::servers::scripted::{call_response, reply, reply_json, text_response};
use serde_json::{Value, json};
use std::path::Path;

const RUN: &str = "/v1/agents/ana/run";

#[tokio::test(start_paused = true)]
async fn the_answer_of_a_model_is_read_whatever_its_type_and_with_half_an_emoji() {
    let whole =
        r#"{"choices":[{"message":{"content":"\ud83d\ude00\ud83d"},"finish_reason":"stop"}]}"#;
    let events = format!("data: {}\n\n", whole.replace("message", "delta"));
    for (kind, body, is_stream) in [
        ("application/json", whole.to_owned(), true),
        ("text/event-stream", events.clone(), true),
        ("text/plain", events.clone(), true),
        ("application/x-ndjson", events.clone(), true),
        ("application/json", events, false),
        ("text/event-stream", whole.to_owned(), false),
        (
            "text/event-stream",
            format!("{whole}\n\ndata: [DONE]\n\n"),
            false,
        ),
    ] {
        let row = format!("{kind} {body}");
        let model = server(move |_| reply(200, kind, &body)).await;
        let node = node(&model, &[("ana", WITH_MODEL)], &[]).await;
        let run = json!({"query": "hi", "stream": is_stream}).to_string();
        let text = String::from_utf8(post(&node, RUN, &run).await.body).unwrap();
        assert!(text.contains("\"answer\":\"😀\u{fffd}\""), "{row}: {text}");
    }
}

#[tokio::test(start_paused = true)]
async fn half_an_emoji_passes_in_a_question_and_in_the_result_of_a_tool() {
    let tools = server(|request| {
        let result = r#"{"tools":[{"name":"find"}],"content":[{"text":"found \ud83d"}]}"#;
        let id = &request.json()["id"];
        reply(
            200,
            "text/event-stream",
            format!("data: {{\"id\":{id},\"result\":{result}}}\n\n"),
        )
    })
    .await;
    let model = server(|request| {
        if has_tool_result(request) {
            return text_response(last_message(request)["content"].as_str().unwrap());
        }
        call_response(&[("t_find", json!({}))])
    })
    .await;
    let spec = format!(
        "{WITH_MODEL}\n  tools: [{{name: t, type: mcp, url: '{}'}}]",
        tools.url("/")
    );
    let node = node(&model, &[("ana", &spec)], &[]).await;
    for (path, body) in [
        (RUN, r#"{"query":"\ud83d"}"#),
        (
            "/v1/chat/completions",
            r#"{"model":"agent/ana","messages":[{"role":"user","content":"\ud83d"}]}"#,
        ),
        (
            "/mcp",
            r#"{"id":1,"method":"tools/call","params":{"name":"ana","arguments":{"query":"\ud83d"}}}"#,
        ),
    ] {
        let text = String::from_utf8(post(&node, path, body).await.body).unwrap();
        assert!(text.contains("found \u{fffd}"), "{path}: {text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_gets_the_session_once() {
    let own = server(|_| reply_json(200, &json!({"answer": "fine"}))).await;
    let node = node(&own, &[("ana", &http_agent(&own, "/run", ""))], &[]).await;
    let body = r#"{"session_id": null, "query": "hi", "price": 1.10}"#;
    let answer: Value = post(&node, RUN, body).await.json().unwrap();
    assert_eq!(
        last_post(&own).body,
        body.replace("null", &answer["session_id"].to_string())
    );
}

#[test]
fn the_error_for_an_mcp_command_names_a_bridge() {
    for keys in [
        "type: mcp, command: uvx, args: [a]",
        "type: stdio, args: [a]",
    ] {
        let text = format!(
            "apiVersion: astromesh/v1\nkind: Agent\nmetadata: {{name: ana}}\nspec:\n  {WITH_MODEL}\n  tools: [{{name: t, {keys}}}]\n"
        );
        let error = Agent::parse(Path::new("ana.agent.yaml"), &text)
            .unwrap_err()
            .to_string();
        assert!(
            error.contains(":6: spec.tools.0.") && error.contains("mcp-proxy"),
            "{error}"
        );
    }
}
