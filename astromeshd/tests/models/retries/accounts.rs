//! An account without credit, or at its rate limit.

use super::{Fleet, GOOD, LAYOUTS, WHOLE, question, runs};
use crate::support::{CHAT, TestNode, run_in_session};
use lab::servers::known_errors::KnownError;
use lab::servers::raw::{Step, answer, answer_with, chunks, part, stream};
use lab::servers::scripted::{MockServer, reply, text_response};
use serde_json::json;
use std::time::Duration;
use tokio::time::sleep;

const NO_CREDIT: [&str; 5] = [
    "Insufficient Balance",
    "credit balance is too low",
    "API usage limits",
    "Key limit exceeded",
    "no credits left",
];

fn rate_limit(seconds: u32) -> Step {
    let head = format!("retry-after: {seconds}\r\n");
    answer_with(429, &head, r#"{"error":{"message":"slow down"}}"#)
}

#[tokio::test(start_paused = true)]
async fn the_client_gets_the_error_of_an_empty_account_unless_another_server_may_answer() {
    for layout in LAYOUTS {
        for error in NO_CREDIT.map(KnownError::with) {
            let empty = answer(error.status, error.body);
            for (second, expected) in [
                (empty.clone(), error.status),
                (answer(200, GOOD), 200),
                (answer(503, ""), 503),
            ] {
                let fleet = Fleet::start(layout, 2).await;
                fleet.servers[0].respond_with(vec![empty.clone()]);
                fleet.servers[1].respond_with(vec![second]);
                for number in 0..3 {
                    let got = fleet.ask(&question(number)).await;
                    assert_eq!(got.status, expected, "{layout:?}, {error:?}");
                    assert_eq!(got.headers.contains_key("retry-after"), expected == 503);
                    assert_eq!(got.body == error.body.as_bytes(), expected == error.status);
                }
                fleet.stop().await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_agent_does_not_blame_its_session_for_an_empty_account() {
    let error = KnownError::with("credit balance is too low");
    let model = MockServer::new(move |request, _| match request.body.contains("second") {
        true => reply(error.status, "application/json", error.body),
        false => text_response("yes"),
    });
    let model = model.await;
    let node = TestNode::new("desk").model_server(&model);
    let node = node
        .agent("ana", "model: {primary: {model: m}}")
        .start()
        .await;
    assert_eq!(run_in_session(&node, "ana", "a", "first").await.status, 200);
    let detail = run_in_session(&node, "ana", "a", "second").await.detail();
    assert!(
        detail.contains("credit") && !detail.contains("new session"),
        "{detail}"
    );
}

#[tokio::test(start_paused = true)]
async fn the_rate_limit_of_one_request_keeps_no_other_from_the_only_server() {
    for layout in LAYOUTS {
        let fleet = Fleet::start(layout, 1).await;
        fleet.respond_with(&[rate_limit(120)]);
        let limited = fleet.ask(WHOLE).await;
        assert_eq!(limited.status, 429);
        assert_eq!(limited.headers["retry-after"], "120");
        fleet.respond_with(&[answer(200, GOOD)]);
        assert_eq!(fleet.ask(&question(1)).await.status, 200, "{layout:?}");
        assert_eq!(runs(&fleet.servers[0]), 2);
        fleet.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_asks_for_the_rest_of_an_answer_only_after_the_time_in_retry_after() {
    let streamed = WHOLE.replacen('{', r#"{"stream":true,"#, 1);
    let word = part("data: {\"choices\":[{\"delta\":{\"content\":\"One \"}}]}\n\n");
    let rest = json!({"choices": [{"delta": {"content": "two"}, "finish_reason": "stop"}]});
    for layout in LAYOUTS {
        let fleet = Fleet::start(layout, 1).await;
        let (server, second) = (&fleet.servers[0], Duration::from_secs(1));
        server.respond_with(vec![stream(), word.clone(), Step::Wait(second), Step::Cut]);
        let provider = async {
            sleep(second / 2).await;
            server.respond_with(vec![rate_limit(20)]);
            sleep(19 * second).await;
            let mut chats = server.requests();
            chats.retain(|request| request.path.ends_with(CHAT));
            assert_eq!(chats.len(), 2, "{layout:?}");
            server.respond_with(chunks(std::slice::from_ref(&rest)));
        };
        let (got, ()) = tokio::join!(fleet.ask(&streamed), provider);
        let text = String::from_utf8_lossy(&got.body);
        assert!(text.contains("two"), "{layout:?}: {text}");
        fleet.stop().await;
    }
}
