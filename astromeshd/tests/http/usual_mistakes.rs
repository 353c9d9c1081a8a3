//! A request with a usual mistake is served, or gets an error that names the mistake.

use crate::support::{TestNode, get, post, post_with, start_node};
use astromesh_core::api::CLIENT_HEADER;
use hyper::HeaderMap;
use lab::servers::scripted::{MockServer, reply_json};
use serde_json::json;

#[tokio::test(start_paused = true)]
async fn a_path_with_a_part_too_many_is_served() {
    let node = TestNode::new("one")
        .provider(&format!(
            "{{name: p, base_url: 'http://{}/v1', models: [/models/x.gguf]}}",
            lab::free_address()
        ))
        .start()
        .await;
    let message = r#"{"model":"echo","max_tokens":9,"messages":[{"role":"user","content":"hi"}]}"#;
    let answers = [
        post(&node, "/v1/agents/echo/run/", r#"{"query":"hi"}"#).await,
        post(&node, "/v1/v1/messages?beta=true", message).await,
        get(&node, "/v1/models//models/x.gguf").await,
        get(&node, "/v1/v1/system/status").await,
    ];
    assert_eq!(
        answers.map(|answer| answer.status.as_u16()),
        [200, 200, 200, 404]
    );
}

#[tokio::test(start_paused = true)]
async fn the_error_for_an_unreadable_body_names_its_header() {
    let node = start_node("one", "").await;
    for (path, name, value, status, word) in [
        (
            "/v1/audio/transcriptions",
            "content-type",
            "multipart/form-data",
            400,
            "boundary",
        ),
        (
            "/v1/agents/echo/run",
            "content-encoding",
            "gzip",
            415,
            "Content-Encoding",
        ),
    ] {
        let headers = HeaderMap::from_iter([(name.parse().unwrap(), value.parse().unwrap())]);
        let answer = post_with(&node.url(), path, "--x", headers).await;
        let text = String::from_utf8(answer.body).unwrap();
        assert!(answer.status == status && text.contains(word), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_static_peer_that_is_off_does_not_make_a_model_count_as_its_agent() {
    let closed = lab::free_address();
    let node = TestNode::new("one")
        .peer("off", format!("http://{closed}"))
        .provider(&format!(
            "{{name: p, base_url: 'http://{closed}/v1', models: [m]}}"
        ))
        .start()
        .await;
    // After a 404, `astromeshctl run` asks the model.
    for (name, status) in [("m", 404), ("coder", 503)] {
        let headers = HeaderMap::from_iter([(CLIENT_HEADER, "astromeshctl/1".parse().unwrap())]);
        let path = format!("/v1/agents/{name}/run");
        let answer = post_with(&node.url(), &path, r#"{"query":"hi"}"#, headers).await;
        assert_eq!(answer.status, status, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_alias_or_a_prefix_names_a_model_while_agents_may_be_missing() {
    let list = json!({"data": [{"id": "m", "aliases": ["fim"], "owned_by": "llamacpp"}]});
    let server = MockServer::with_list(move |_, _| reply_json(200, &list)).await;
    let (closed, url) = (lab::free_address(), server.url("/v1"));
    let node = TestNode::new("one")
        .peer("off", format!("http://{closed}"))
        .provider(&format!("{{name: a, base_url: '{url}'}}"))
        .provider(&format!(
            "{{name: b, base_url: 'http://{closed}/v1', models: ['qwen*']}}"
        ))
        .start()
        .await;
    // llama.cpp would answer for `coder` too, which may be an agent of the peer.
    for (name, status) in [("fim", 404), ("qwen3", 404), ("coder", 503)] {
        let headers = HeaderMap::from_iter([(CLIENT_HEADER, "astromeshctl/1".parse().unwrap())]);
        let path = format!("/v1/agents/{name}/run");
        let answer = post_with(&node.url(), &path, r#"{"query":"hi"}"#, headers).await;
        assert_eq!(answer.status, status, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_model_with_a_slash_leaves_no_record_of_a_refused_run() {
    let node = start_node("one", "").await;
    let headers = HeaderMap::from_iter([(CLIENT_HEADER, "astromeshctl/1".parse().unwrap())]);
    let path = "/v1/agents/Qwen%2FQwen3:8b/run";
    let answer = post_with(&node.url(), path, r#"{"query":"hi"}"#, headers).await;
    assert_eq!(answer.status, 404);
    let list: serde_json::Value = get(&node, "/v1/mesh/requests").await.json().unwrap();
    assert_eq!(list["requests"], json!([]));
}
