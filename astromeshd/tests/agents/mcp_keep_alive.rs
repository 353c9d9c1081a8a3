//! A long call at `/mcp` is not silent.

use super::protocol::{WITH_MODEL, node, server};
use crate::support::post_with;
use hyper::HeaderMap;
use serde_json::{Value, json};

#[tokio::test(start_paused = true)]
async fn a_client_that_accepts_events_gets_one_every_ten_seconds() {
    const BOTH: &str = "application/json, text/event-stream";
    let model = server(|_| None).await;
    let spec = format!("{WITH_MODEL}\n  orchestration: {{timeout_seconds: 25}}");
    let call = |name: &str, token: Option<u8>| {
        let params =
            json!({"name": name, "arguments": {"query": "hi"}, "_meta": {"progressToken": token}});
        json!({"id": name, "method": "tools/call", "params": params})
    };
    let batch = json!([call("ana", None), call("echo", None)]);
    for (accept, has_version, body, expected) in [
        (BOTH, true, call("ana", None), "comment comment ana"),
        (BOTH, false, call("ana", None), "json"),
        (BOTH, false, call("ana", Some(1)), "progress progress ana"),
        (BOTH, true, batch, "comment comment ana echo"),
        (BOTH, true, call("echo", None), "json"),
        ("application/json", true, call("ana", None), "json"),
    ] {
        let node = node(&model, &[("ana", &spec)], &[]).await;
        let mut headers = HeaderMap::new();
        headers.insert("accept", accept.parse().unwrap());
        if has_version {
            headers.insert("mcp-protocol-version", "2025-03-26".parse().unwrap());
        }
        let answer = post_with(&node.url(), "/mcp", &body.to_string(), headers).await;
        let mut found = Vec::new();
        for line in String::from_utf8(answer.body).unwrap().lines() {
            if let Some(data) = line.strip_prefix("data: ") {
                let message: Value = serde_json::from_str(data).unwrap();
                found.push(message["id"].as_str().unwrap_or("progress").to_owned());
            } else if line.starts_with(':') {
                found.push("comment".to_owned());
            } else if line.starts_with('{') {
                found.push("json".to_owned());
            }
        }
        assert_eq!(found.join(" "), expected, "{body}");
    }
}
