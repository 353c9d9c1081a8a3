//! Each caller learns how its run has ended, and a run that may have acted invites no repetition.

mod formats;
mod repetition;
mod streams;
mod table;

use super::protocol::Reply;
use lab::servers::scripted::{MockServer, ReceivedRequest, reply_json};
use serde_json::{Value, json};

fn rate_limit() -> Reply {
    let mut response = reply_json(429, &json!({"error": {"message": "Rate limit reached"}}))?;
    response.headers_mut().insert("retry-after", 1.into());
    Some(response)
}

fn last_message(request: &ReceivedRequest) -> Value {
    request.json()["messages"]
        .as_array()
        .unwrap()
        .last()
        .unwrap()
        .clone()
}

fn has_tool_result(request: &ReceivedRequest) -> bool {
    last_message(request)["role"] == "tool"
}

fn count_posts(server: &MockServer) -> usize {
    server
        .requests()
        .iter()
        .filter(|request| request.method == "POST")
        .count()
}
