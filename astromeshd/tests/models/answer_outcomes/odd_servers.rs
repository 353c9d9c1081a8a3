//! Habits of Ollama and llama.cpp that look like faults.

use crate::support::chats::chat;
use crate::support::provider_node::node;
use crate::support::{CHAT, Reports, STEADY, TestNode, open, post_with, settle, steady_member};
use astromesh_core::api::{ServiceKind, ServiceState};
use http_body_util::BodyExt;
use hyper::HeaderMap;
use lab::servers::raw::{Mock, Step, answer, end, part, stream};
use std::time::Duration;
use tokio::time::timeout;

const TOKEN: &str = "data: {\"choices\":[{\"delta\":{\"content\":\"0\"}}]}\n\n";

fn provider(name: &str, server: &Mock) -> String {
    format!(
        "{{name: {name}, base_url: 'http://{}/v1', continues: true, parallel: 4}}",
        server.address
    )
}

#[tokio::test(start_paused = true)]
async fn a_server_that_reports_its_progress_with_a_prompt_has_not_stalled() {
    let servers = [Mock::with(&["m"]).await, Mock::with(&["m"]).await];
    let mut steps = vec![stream()];
    for _ in 0..10 {
        steps.extend([
            part("data: {\"choices\":[],\"prompt_progress\":{}}\n\n"),
            Step::Wait(Duration::from_millis(300)),
        ]);
    }
    steps.extend([
        Step::Wait(Duration::from_secs(30)),
        part(TOKEN),
        part("data: [DONE]\n\n"),
        end(),
    ]);
    for server in &servers {
        server.respond_with(steps.clone());
    }
    let node = node(
        &[provider("a", &servers[0]), provider("b", &servers[1])],
        &[],
    )
    .await;
    let response = open(&node, CHAT, &chat("m", &"word ".repeat(20_000)).to_string()).await;
    assert!(
        response
            .collect()
            .await
            .unwrap()
            .to_bytes()
            .ends_with(b"[DONE]\n\n")
    );
    assert_eq!(
        servers
            .iter()
            .flat_map(Mock::requests)
            .filter(|it| it.body.len() > 20_000)
            .count(),
        1
    );
}

#[tokio::test(start_paused = true)]
async fn a_server_continues_an_answer_once_that_it_has_ended_itself() {
    let server = Mock::with(&["m"]).await;
    server.respond_with(vec![
        stream(),
        part(&TOKEN.replace('0', "It is 1")),
        Step::Await,
        end(),
    ]);
    let node = node(&[provider("a", &server)], &[]).await;
    let response = open(&node, CHAT, &chat("m", "What is a googol?").to_string()).await;
    server.respond_with(vec![
        stream(),
        part(&TOKEN.repeat(31)),
        Step::Wait(Duration::from_secs(1)),
        end(),
    ]);
    server.go_on();
    let body = timeout(Duration::from_secs(20), response.collect())
        .await
        .unwrap()
        .unwrap()
        .to_bytes();
    assert!(String::from_utf8_lossy(&body).contains("the same server broke it off twice"));
    assert_eq!(server.requests().len(), 2);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_error_of_a_server_reaches_the_client_if_no_server_does_better() {
    const ERROR: &str = r#"{"error":{"message":"the arguments are not JSON"}}"#;
    for (own, other, expected) in [
        (500, 500, 500),
        (500, 503, 500),
        (500, 200, 200),
        (501, 501, 501),
        (501, 200, 200),
        (401, 503, 503),
    ] {
        let mut nodes = vec![steady_member("gateway", &[], "inference: false").await];
        for (name, status) in [("a", own), ("b", other)] {
            let server = Mock::with(&["m"]).await;
            server.respond_with(vec![answer(
                status,
                if status == 200 { "{}" } else { ERROR },
            )]);
            let node = TestNode::new(name)
                .mesh(STEADY)
                .seed(&nodes[0])
                .provider(&provider(name, &server));
            nodes.push(node.start().await);
        }
        settle(&nodes.iter().collect::<Vec<_>>()).await;
        // Two calls of an SDK, each with its retries.
        for node in &nodes[..2] {
            for retry in 0..3 {
                let mut headers = HeaderMap::new();
                headers.insert("x-stainless-retry-count", retry.into());
                let got = post_with(&node.url(), CHAT, r#"{"model":"m"}"#, headers).await;
                assert_eq!(got.status, expected, "{own} and {other}");
                assert_eq!(got.body == ERROR.as_bytes(), expected == own);
                assert_eq!(got.headers.contains_key("retry-after"), expected == 503);
            }
        }
        if own == other {
            let health = nodes[1].health().await;
            assert_eq!(
                health.service(ServiceKind::Model, "m").unwrap().state,
                ServiceState::Healthy
            );
        }
        for node in nodes {
            node.kill().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_empty_lines_before_a_slow_whole_answer_keep_its_connection_open() {
    let server = Mock::with(&["m"]).await;
    let head = Step::Say(
        b"HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ntransfer-encoding: chunked\r\n\r\n"
            .to_vec(),
    );
    server.respond_with(vec![head, part("\n"), Step::Await, part("{}"), end()]);
    let node = node(&[provider("a", &server)], &[]).await;
    let response = timeout(
        Duration::from_secs(6),
        open(&node, CHAT, r#"{"model":"m"}"#),
    )
    .await
    .unwrap();
    server.go_on();
    assert_eq!(response.collect().await.unwrap().to_bytes(), "\n{}");
}
