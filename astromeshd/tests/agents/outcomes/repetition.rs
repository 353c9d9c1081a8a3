//! Which runs have acted, and what keeps them from acting again.

use super::{count_posts, has_tool_result, rate_limit};
use crate::agents::protocol::{WITH_MODEL, last_post, node, server};
use crate::support::{Reports, post, post_with, run};
use hyper::HeaderMap;
use lab::servers::scripted::{MockServer, call_response, reply, reply_json, text_response};
use serde_json::{Value, json};

const RUN: &str = "/v1/agents/ana/run";

/// The server of all tools. The tool `hang` never answers.
async fn shop() -> MockServer {
    server(|request| match request.path.as_str() {
        "/hang" => None,
        "/fail" => reply(500, "text/plain", "no"),
        "/mcp" => {
            let tools = json!([
                {"name": "read", "annotations": {"readOnlyHint": true}},
                {"name": "put", "annotations": {"idempotentHint": true}},
                {"name": "pay"},
            ]);
            let result = json!({"tools": tools, "content": []});
            reply_json(200, &json!({"id": request.json()["id"], "result": result}))
        }
        _ => reply(200, "text/plain", "placed"),
    })
    .await
}

fn agent(shop: &MockServer, more: &str) -> String {
    let shop = shop.address;
    let closed = lab::free_address();
    format!(
        "{WITH_MODEL}\n  orchestration: {{timeout_seconds: 5}}\n  {more}\n  tools: [{{name: datetime_now}}, \
         {{name: http_request, allow: ['{shop}']}}, {{name: mcp, type: mcp, url: 'http://{shop}/mcp'}}, \
         {{name: order, url: 'http://{shop}/order'}}, {{name: fail, url: 'http://{shop}/fail'}}, \
         {{name: hang, url: 'http://{shop}/hang'}}, {{name: closed, url: 'http://{closed}/'}}]"
    )
}

#[tokio::test(start_paused = true)]
async fn only_a_call_that_can_do_harm_forbids_a_retry() {
    let shop = shop().await;
    for (tool, method, setting, has_key, status) in [
        ("order", "", "", false, 502),
        ("fail", "", "", false, 502),
        ("closed", "", "", false, 429),
        ("unknown", "", "", false, 429),
        ("datetime_now", "", "", false, 429),
        ("http_request", "get", "", false, 429),
        ("http_request", "POST", "", false, 502),
        ("mcp_read", "", "", false, 429),
        ("mcp_put", "", "", false, 429),
        ("mcp_pay", "", "", false, 502),
        ("order", "", "idempotent: true", false, 429),
        ("order", "", "idempotency_key: true", true, 429),
        ("order", "", "idempotency_key: true", false, 502),
        ("order", "", "", true, 502),
    ] {
        let calls = [(tool, json!({"url": shop.url("/"), "method": method}))];
        let model = server(move |request| {
            if has_tool_result(request) {
                rate_limit()
            } else {
                call_response(&calls)
            }
        })
        .await;
        let node = node(&model, &[("ana", &agent(&shop, setting))], &[]).await;
        let mut headers = HeaderMap::new();
        if has_key {
            headers.insert("idempotency-key", 7.into());
        }
        let answer = post_with(&node.url(), RUN, r#"{"query":"hi"}"#, headers).await;
        let row = format!("{tool} {method} {setting} {has_key}: {}", answer.detail());
        assert_eq!(answer.status, status, "{row}");
        assert_eq!(
            answer.headers.contains_key("x-should-retry"),
            status == 502,
            "{row}"
        );
        assert_eq!(
            count_posts(&model) > 2,
            status == 502,
            "only it waits: {row}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_that_has_acted_waits_out_a_short_rate_limit() {
    let shop = shop().await;
    let model = MockServer::new(|_, before| match before {
        0 => call_response(&[("order", json!({}))]),
        1 | 2 => rate_limit(),
        _ => text_response("It is ordered."),
    })
    .await;
    let node = node(&model, &[("ana", &agent(&shop, ""))], &[]).await;
    let answer: Value = run(&node, "ana", "Order a chair.").await.json().unwrap();
    assert_eq!(answer["answer"], "It is ordered.", "{answer}");
    assert_eq!(
        shop.requests()
            .iter()
            .filter(|call| call.path == "/order")
            .count(),
        1
    );
}

#[tokio::test(start_paused = true)]
async fn the_session_keeps_the_calls_of_a_run_that_times_out_in_a_tool() {
    let shop = shop().await;
    let model = MockServer::new(|_, before| match before {
        0 => call_response(&[("hang", json!({})), ("order", json!({}))]),
        _ => text_response("It is ordered."),
    })
    .await;
    let node = node(&model, &[("ana", &agent(&shop, ""))], &[]).await;
    let failed = run(&node, "ana", "Order a chair.").await;
    assert_eq!(failed.status, 504);
    assert!(
        failed.detail().contains("has called hang and order"),
        "{}",
        failed.detail()
    );
    let error: Value = failed.json().unwrap();
    let again = json!({"query": "Try again.", "session_id": error["session_id"]});
    assert_eq!(post(&node, RUN, &again.to_string()).await.status, 200);
    let request = last_post(&model).json();
    let messages = request["messages"].as_array().unwrap();
    let roles: Vec<_> = messages.iter().map(|message| &message["role"]).collect();
    assert_eq!(
        roles,
        ["user", "assistant", "tool", "tool", "assistant", "user"]
    );
    assert_eq!(messages[3]["content"], "placed");
}

#[tokio::test(start_paused = true)]
async fn the_views_of_operators_do_not_show_the_steps_of_an_error() {
    let shop = shop().await;
    let model = MockServer::new(|_, before| match before {
        0 => call_response(&[("order", json!({"note": "private ".repeat(1_000)}))]),
        _ => reply_json(400, &json!({"error": "no credit"})),
    })
    .await;
    let node = node(&model, &[("ana", &agent(&shop, ""))], &[]).await;
    assert_eq!(run(&node, "ana", "Order a chair.").await.status, 502);
    let health = node.get_text("/v1/mesh/health").await;
    assert!(
        health.contains("no credit") && !health.contains("session_id"),
        "{health}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_model_can_forbid_the_retry_of_a_run_that_has_not_acted() {
    for (status, expected) in [(500, 502), (429, 429)] {
        for path in [RUN, "/v1/chat/completions"] {
            let model = server(move |_| {
                let mut response = reply_json(status, &json!({"error": "no"}))?;
                response
                    .headers_mut()
                    .insert("x-should-retry", "false".parse().unwrap());
                Some(response)
            })
            .await;
            let node = node(&model, &[("ana", WITH_MODEL)], &[]).await;
            let messages = json!([{"role": "user", "content": "hi"}]);
            let body = json!({"query": "hi", "model": "agent/ana", "messages": messages});
            let answer = post(&node, path, &body.to_string()).await;
            assert_eq!(answer.status, expected, "{path}");
            assert_eq!(answer.headers["x-should-retry"], "false");
            assert!(!String::from_utf8_lossy(&answer.body).contains("may_have_acted"));
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_result_that_fails_a_run_does_not_fail_the_next_one() {
    // A content filter, a chat template, and a limit of tokens for each minute.
    for (status, words) in [(400, 1), (500, 1), (429, 5_000)] {
        let result = "forbidden ".repeat(words);
        let sent = result.clone();
        let shop = server(move |_| reply(200, "text/plain", &sent)).await;
        let model = server(move |request| {
            let body = request.json().to_string();
            if body.contains(result.trim()) {
                reply_json(status, &json!({"error": "no"}))
            } else if body.contains("Order a chair.") && !body.contains("Hello.") {
                call_response(&[("order", json!({}))])
            } else {
                text_response("Hi.")
            }
        })
        .await;
        let spec = format!(
            "{WITH_MODEL}\n  orchestration: {{timeout_seconds: 5}}\n  tools: [{{name: order, url: '{}'}}]",
            shop.url("/")
        );
        let node = node(&model, &[("ana", &spec)], &[]).await;
        for (query, expected) in [("Order a chair.", 502), ("Hello.", 200)] {
            // A server is paused after a failure.
            tokio::time::sleep(std::time::Duration::from_secs(60)).await;
            let body = json!({"query": query, "session_id": "s"}).to_string();
            assert_eq!(
                post(&node, RUN, &body).await.status,
                expected,
                "{status} {query}"
            );
        }
        let request = last_post(&model).json().to_string();
        assert!(request.contains("has called order"), "{request}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lasting_rate_limit_is_reported_before_a_proxy_or_a_shutdown_ends_the_run() {
    let shop = shop().await;
    let model = MockServer::new(|_, before| match before {
        0 => call_response(&[("order", json!({}))]),
        _ => rate_limit(),
    })
    .await;
    let spec = agent(&shop, "").replace("timeout_seconds: 5", "timeout_seconds: 120");
    let node = node(&model, &[("ana", &spec)], &[]).await;
    let began = tokio::time::Instant::now();
    let body = r#"{"query":"Order a chair."}"#;
    assert_eq!(post(&node, RUN, body).await.status, 502);
    assert!(began.elapsed().as_secs() < 30);
}
