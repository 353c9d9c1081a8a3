//! After each button of a chat program, an agent acts only on what the user has just asked.

use super::{agent, result};
use crate::agents::protocol::{last_post, node, server};
use crate::support::agent_nodes::http_agent;
use crate::support::{CHAT, post};
use lab::servers::scripted::{MockServer, call_response, reply_json, text_response};
use serde_json::{Value, json};
use std::mem::take;
use std::sync::{Arc, Mutex};

/// A button, the chat that it sends as `role: text`, and the items that the agent must order.
const BUTTONS: [(&str, &[&str], &[&str]); 12] = [
    ("Send, or Regenerate", &["user: pizza"], &["pizza"]),
    (
        "Send, with a placeholder",
        &["user: pizza", "assistant: "],
        &["pizza"],
    ),
    (
        "Send, with late instructions",
        &["user: pizza", "system: Be brief."],
        &["pizza"],
    ),
    (
        "Send a document first",
        &["user: The menu.", "user: salad"],
        &["salad"],
    ),
    (
        "Regenerate",
        &["user: salad", "assistant: Done.", "user: pizza"],
        &["pizza"],
    ),
    (
        "Edit",
        &["user: salad", "assistant: Done.", "user: salad"],
        &["salad"],
    ),
    ("Stop", &["user: pizza", "user: Any news?"], &[]),
    (
        "Stop, with an empty answer",
        &["user: pizza", "assistant: ", "user: salad"],
        &["salad"],
    ),
    (
        "Stop in the answer",
        &["user: pizza", "assistant: I will", "user: Any news?"],
        &[],
    ),
    (
        "Stop twice",
        &["user: pizza", "user: pizza", "user: pizza"],
        &["pizza"],
    ),
    ("Continue", &["user: pizza", "assistant: It will"], &[]),
    (
        "Stop, then Continue",
        &["user: pizza", "user: salad", "assistant: It will"],
        &[],
    ),
];

fn items(question: &Value) -> Vec<String> {
    let words = question.as_str().unwrap().split_whitespace();
    let items = words.filter(|word| ["pizza", "salad"].contains(word));
    items.map(str::to_owned).collect()
}

/// Orders each item of its last message, and has a strict template.
async fn model() -> MockServer {
    server(|request| {
        let mut messages = request.json()["messages"].as_array().unwrap().clone();
        if messages[0]["role"] == "system" {
            messages.remove(0);
        }
        let last = messages.last().unwrap();
        if last["role"] == "tool" {
            return text_response("Done.");
        }
        let mut roles = messages.iter().zip(["user", "assistant"].iter().cycle());
        if last["role"] != "user" || roles.any(|(message, role)| message["role"] != *role) {
            return reply_json(500, &json!({"error": "roles must alternate"}));
        }
        let items = items(&last["content"]).into_iter();
        let calls = Vec::from_iter(items.map(|item| ("shop_add", json!({"item": item}))));
        if calls.is_empty() {
            return text_response("No news.");
        }
        call_response(&calls)
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn no_button_repeats_an_order_or_loses_a_message() {
    let orders = Arc::new(Mutex::new(Vec::new()));
    let (of_tool, of_own) = (Arc::clone(&orders), Arc::clone(&orders));
    let shop = server(move |request| {
        if let Some(item) = request.json().pointer("/params/arguments/item") {
            of_tool.lock().unwrap().extend(items(item));
        }
        result(request, "ordered")
    })
    .await;
    let own = server(move |request| {
        of_own
            .lock()
            .unwrap()
            .extend(items(&request.json()["query"]));
        reply_json(200, &json!({"answer": "Done."}))
    })
    .await;
    let model = model().await;
    let (with_tool, with_server) = (agent(&shop, ""), http_agent(&own, "/run", ""));
    let node = node(&model, &[("ana", &with_tool), ("own", &with_server)], &[]).await;
    let mut wrong = Vec::new();
    for (name, reader) in [("agent/ana", &model), ("agent/own", &own)] {
        for (button, chat, expected) in BUTTONS {
            let chat = chat.iter().map(|line| line.split_once(": ").unwrap());
            let messages = chat
                .clone()
                .map(|(role, text)| json!({"role": role, "content": text}));
            let messages = Vec::from_iter(messages);
            for stream in [false, true] {
                let body = json!({"model": name, "messages": messages, "stream": stream});
                let status = post(&node, CHAT, &body.to_string()).await.status;
                let ordered = take(&mut *orders.lock().unwrap());
                let seen = last_post(reader).json().to_string();
                let lost = Vec::from_iter(chat.clone().filter(|(_, text)| !seen.contains(text)));
                if status != 200 || ordered != expected || !lost.is_empty() {
                    wrong.push(format!(
                        "{name}, {button}: {status}, orders {ordered:?}, loses {lost:?}"
                    ));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
