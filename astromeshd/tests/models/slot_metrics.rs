//! The metrics of slots, of the time that requests wait for them, and of the tokens that model servers had cached.

use crate::support::{Reports, TestNode, eventually, post, settle};
use astromesh_core::http::Body;
use astromeshd::Daemon;
use futures_util::stream;
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame};
use hyper::{Method, Response};
use lab::servers::scripted::{MockServer, reply_json};
use serde_json::json;
use std::time::Duration;
use tokio::time::sleep;

const CHAT: &str = r#"{"model": "m", "messages": [{"role": "user", "content": "hello"}]}"#;

/// A server that needs 4 s for an answer, and had 80 of the 90 tokens of each prompt cached.
async fn server(model: &'static str) -> MockServer {
    MockServer::with_list(move |request, _| {
        if request.method != Method::POST {
            let status = if request.path == "/v1/models" { 200 } else { 404 };
            return reply_json(status, &json!({"data": [{"id": model, "owned_by": "me"}]}));
        }
        let answer = json!({
            "answer": "ok",
            "choices": [{"index": 0, "message": {"role": "assistant", "content": "ok"}, "finish_reason": "stop"}],
            "usage": {"prompt_tokens": 90, "completion_tokens": 1, "prompt_tokens_details": {"cached_tokens": 80}},
        });
        let body = stream::once(async move {
            sleep(Duration::from_secs(4)).await;
            Ok(Frame::data(Bytes::from(answer.to_string())))
        });
        let response = Response::builder().header("content-type", "application/json");
        Some(response.body(Body::new(StreamBody::new(body))).unwrap())
    })
    .await
}

/// The value of a series, which is named without the prefix.
async fn value(node: &Daemon, series: &str) -> Option<f64> {
    node.metric(&format!("astromesh_{series}")).await
}

#[tokio::test(start_paused = true)]
async fn nodes_show_their_slots_and_caches_and_gateways_the_waits_of_their_clients() {
    let (known, unknown) = (server("m").await, server("other").await);
    let node = TestNode::new("node")
        .in_mesh()
        .provider(&format!(
            "{{name: known, base_url: '{}', parallel: 1}}",
            known.url("/v1")
        ))
        .provider(&format!(
            "{{name: unknown, base_url: '{}'}}",
            unknown.url("/v1")
        ))
        .agent(
            "coder",
            &format!("http: {{url: '{}'}}\n  parallel: 3", known.url("/run")),
        )
        .start()
        .await;
    let gateway = TestNode::new("gateway")
        .seed(&node)
        .services("agents: false, inference: false")
        .start()
        .await;
    settle(&[&gateway, &node]).await;

    let chat = || post(&gateway, "/v1/chat/completions", CHAT);
    let meanwhile = async {
        sleep(Duration::from_secs(2)).await;
        for (series, expected) in [
            (r#"provider_slots{provider="known"}"#, Some(1.0)),
            (r#"provider_slots_used{provider="known"}"#, Some(1.0)),
            (r#"provider_slots_guessed{provider="known"}"#, Some(0.0)),
            (r#"provider_slots{provider="unknown"}"#, None),
            (r#"provider_slots_used{provider="unknown"}"#, Some(0.0)),
            (r#"provider_slots_guessed{provider="unknown"}"#, Some(1.0)),
            (r#"agent_slots{agent="coder"}"#, Some(3.0)),
            (r#"agent_slots_used{agent="coder"}"#, Some(1.0)),
        ] {
            assert_eq!(value(&node, series).await, expected, "{series}");
        }
    };
    let run = post(&gateway, "/v1/agents/coder/run", r#"{"query": "hello"}"#);
    let (first, second, run, ()) = tokio::join!(chat(), chat(), run, meanwhile);
    for answer in [first, second, run] {
        assert_eq!(answer.status, 200, "{}", answer.detail());
    }

    let cached =
        async || value(&node, r#"model_cached_tokens_total{model="m"}"#).await == Some(160.0);
    eventually("both answers are counted", cached).await;
    // The second chat has waited for the first one, and only the first node of a request counts it.
    for (series, expected) in [
        (r#"queue_wait_seconds_count{for="models"}"#, 2.0),
        (r#"queue_wait_seconds_sum{for="models"}"#, 4.0),
        (r#"queue_wait_seconds_count{for="agents"}"#, 1.0),
        (r#"queue_wait_seconds_sum{for="agents"}"#, 0.0),
    ] {
        assert_eq!(
            value(&gateway, series).await.map(f64::round),
            Some(expected),
            "{series}"
        );
        assert_eq!(value(&node, series).await, None, "{series}");
    }
}
