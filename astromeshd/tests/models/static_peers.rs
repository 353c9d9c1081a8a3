//! A llama.cpp beside a static peer answers for no model that the peer may have.

use crate::support::{TestNode, say_hello};
use lab::free_address;
use lab::servers::scripted::{MockServer, reply_json, text_response};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::sleep;

/// A server that answers with the name of its only model.
async fn server(model: &'static str, owner: &'static str) -> (MockServer, String) {
    let server = MockServer::with_list(move |request, _| match request.path.as_str() {
        "/v1/models" => reply_json(200, &json!({"data": [{"id": model, "owned_by": owner}]})),
        _ => text_response(model),
    });
    let server = server.await;
    let provider = format!("{{name: p, base_url: '{}'}}", server.url("/v1"));
    (server, provider)
}

#[tokio::test(start_paused = true)]
async fn only_beside_a_peer_that_is_known_to_have_no_other_model_it_takes_each_name() {
    let (_llama, llama) = server("coder", "llamacpp").await;
    let (_vllm, vllm) = server("qwen", "vllm").await;
    let with_model = TestNode::new("gpu").provider(&vllm).start().await;
    let without_model = TestNode::new("worker").services("inference: false");
    let without_model = without_model.start().await;
    for (peer, expected) in [
        (with_model.url().to_string(), Some("qwen")),
        (without_model.url().to_string(), Some("coder")),
        (format!("http://{}", free_address()), None),
    ] {
        let node = TestNode::new("desk").provider(&llama).peer("peer", &peer);
        let node = node.start().await;
        sleep(Duration::from_secs(5)).await;
        let answer: Value = say_hello(&node, "qwen").await.json().unwrap();
        let writer = answer["choices"][0]["message"]["content"].as_str();
        assert_eq!(writer, expected, "{answer}");
    }
}
