//! A node sends a provider's key only to that provider. Logs, gossip and answers do not contain it.

use crate::program;
use lab::servers::raw::{Mock, Step, answer, answer_with, chunks};
use lab::{DaemonProcess, free_port, spec};
use serde_json::json;

const CANARY: &str = "sk-canary-0b1c5c84";

#[tokio::test]
async fn no_output_of_a_node_contains_a_provider_key() {
    let (openai, claude) = (Mock::with(&["m"]).await, Mock::with(&["claude-x"]).await);
    let port = free_port(&["127.0.0.1"]);
    let mut command = program();
    let key_file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(key_file.path(), format!("{CANARY}\n")).unwrap();
    command
        .env("ASTROMESH_LOG", "trace")
        .env("OPENAI_API_KEY", CANARY)
        .env("OPENAI_BASE_URL", format!("http://{}/v1", openai.address))
        .env("ANTHROPIC_API_KEY_FILE", key_file.path())
        .env("ANTHROPIC_BASE_URL", format!("http://{}", claude.address));
    let url = format!("http://127.0.0.1:{port}");
    let spec = spec(
        "solo",
        &format!("host: 127.0.0.1, port: {port}"),
        "",
        "",
        &[],
    );
    let node = DaemonProcess::start(command, "solo", &url, &spec).await;

    let mut answers = Vec::new();
    let mut record = |answer: astromesh_core::http::Answer| {
        let headers = format!("{:?}", answer.headers);
        answers.push(headers + &String::from_utf8_lossy(&answer.body));
    };
    let error_with_key = format!("{{\"error\":{{\"message\":\"Bearer {CANARY} is no good\"}}}}");
    let key_headers = format!("request-id: {CANARY}\r\nx-ratelimit-key: {CANARY}\r\n");
    for steps in [
        vec![answer_with(400, &key_headers, &error_with_key)],
        vec![answer_with(429, &key_headers, &error_with_key)],
        vec![answer(401, &error_with_key)],
        vec![answer(500, &error_with_key)],
        vec![answer(503, CANARY)],
        vec![answer_with(
            302,
            &format!("location: http://{CANARY}/\r\n"),
            "",
        )],
        vec![answer_with(200, &key_headers, "{}")],
        vec![answer(404, &error_with_key)],
        vec![Step::Cut],
        chunks(&[json!({"id": "c"})]),
    ] {
        openai.respond_with(steps.clone());
        claude.respond_with(steps);
        for model in ["m", "claude-x"] {
            let body = json!({"model": model, "messages": [{"role": "user", "content": "hello"}]});
            record(node.post("/v1/chat/completions", &body.to_string()).await);
            record(node.post("/v1/messages", &body.to_string()).await);
        }
    }
    openai.respond_to_list_with(vec![answer(401, &error_with_key)]);
    for path in [
        "/v1/models",
        "/v1/models/m",
        "/v1/agents",
        "/v1/mesh/state",
        "/v1/system/status",
        "/v1/health",
        "/readyz",
        "/metrics",
        "/nowhere",
    ] {
        record(node.get(path).await);
    }
    assert!(openai.requests().len() >= 20 && claude.requests().len() >= 20);
    assert!(
        openai
            .requests()
            .iter()
            .all(|request| request.headers["authorization"].contains(CANARY))
    );
    assert!(
        claude
            .requests()
            .iter()
            .all(|request| match request.path.as_str() {
                "/v1/messages" => request.headers["x-api-key"] == CANARY,
                _ => request.headers["authorization"].contains(CANARY),
            })
    );
    let answers = answers.join("\n");
    assert!(answers.contains("[key] is no good"), "{answers}");
    let logged = node.logged("").join("\n");
    assert!(
        logged.contains("provider openai refuses this node's key"),
        "{logged}"
    );
    for (what, text) in [("answers", &answers), ("log", &logged)] {
        let text_before_key = text
            .find(CANARY)
            .map(|at| &text[at.saturating_sub(200)..at]);
        assert_eq!(text_before_key, None, "the key is in the {what}");
    }
}
