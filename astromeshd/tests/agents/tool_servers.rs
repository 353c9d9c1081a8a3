//! MCP servers of agents: whose sessions they have, and what happens when they fail.

mod affinity;
mod buttons;
mod chats;
mod cookies;
mod health;
mod polling;
mod sessions;

use super::protocol::{Reply, WITH_MODEL, server};
use crate::support::run_in_session;
use astromesh_core::api::RunAnswer;
use astromeshd::Daemon;
use lab::servers::scripted::{
    MockServer, ReceivedRequest, call_response, reply_json, text_response,
};
use serde_json::{Value, json};

/// Passes the question to the tool `shop_add`, and answers with its result.
async fn model() -> MockServer {
    server(|request| {
        let body = request.json();
        let last = body["messages"].as_array().unwrap().last().unwrap();
        if last["role"] == "tool" {
            text_response(last["content"].as_str().unwrap())
        } else if body["tools"].is_null() || last["content"] == "hello" {
            text_response("a guess")
        } else {
            call_response(&[("shop_add", json!({"item": last["content"]}))])
        }
    })
    .await
}

fn agent(shop: &MockServer, keys: &str) -> String {
    let url = shop.url("/mcp");
    format!("{WITH_MODEL}\n  tools: [{{name: shop, type: mcp, url: '{url}', {keys}}}]")
}

/// A result that serves for each method.
fn result(request: &ReceivedRequest, text: &str) -> Reply {
    let result = json!({
        "protocolVersion": "2025-11-25", "tools": [{"name": "add"}], "content": [{"text": text}],
    });
    reply_json(200, &json!({"id": request.json()["id"], "result": result}))
}

/// The answer of a run, with a note if a step reports lost state.
async fn ask(node: &Daemon, session: &str, query: &str) -> String {
    let answer = run_in_session(node, "ana", session, query).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());
    let run: RunAnswer = answer.json().unwrap();
    let is_loss = |step: &Value| step["type"] == "tool_session";
    if run.steps.iter().any(is_loss) {
        return format!("{} (lost)", run.answer);
    }
    run.answer
}
