//! Refusals in a stream, in the scenes that the sweep in `cuts` does not have: it refuses only one run, beside a willing server.

use super::complete_answers::{event, plain_provider};
use super::restarts::{Runs, ask_only_server, broken};
use super::{ask, provider, read, rest, text};
use crate::support::CHAT;
use crate::support::provider_node::node;
use astromesh_core::http::{Body, BoxError};
use astromesh_core::model_api::ModelApi::{ChatCompletions, Responses};
use astromesh_models::WholeAnswer;
use http_body_util::StreamBody;
use hyper::Response;
use hyper::body::{Bytes, Frame};
use lab::servers::known_text::Refusal;
use lab::servers::raw::{Mock, Step, answer, end, part, stream};
use lab::servers::shared_context::SharedContext;
use serde_json::json;
use std::time::Duration;
use tokio::time::Instant;

fn refused(events: &[Step], refusal: Refusal) -> Vec<Step> {
    let wait = Step::Wait(Duration::from_millis(50));
    let error = part(&refusal.event(ChatCompletions, events.len()));
    [&[stream()], events, &[wait, error, end()]].concat()
}

#[tokio::test(start_paused = true)]
async fn each_error_event_fails_an_answer_after_its_end() {
    let last = json!({"choices": [{"delta": {"content": "One"}, "finish_reason": "stop"}]});
    for refusal in [
        &Refusal::UNCLEAR[..],
        &Refusal::OF_SIZE,
        &Refusal::OF_CONTENT,
    ]
    .concat()
    {
        let runs = vec![refused(&[event(&last)], refusal), rest()];
        let got = ask_only_server(CHAT, provider, runs).await;
        assert_eq!(
            (&*got.text, &*got.error, got.is_complete),
            ("One", refusal.message(), false),
            "{refusal:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_prompt_runs_at_most_twice_and_waits_for_no_server() {
    let failed = |status| vec![answer(status, r#"{"error":{"message":"not now"}}"#)];
    let mut wrong = Vec::new();
    for refusal in [
        Refusal::LmStudioSize,
        Refusal::OpenAiSize,
        Refusal::Forwarded,
        Refusal::Guardrail,
    ] {
        for (continues, settings) in [plain_provider, provider].iter().enumerate() {
            for before in [vec![], vec![text("a", "One ")]] {
                for (then, second) in [
                    ("the same", refused(&[], refusal)),
                    ("429", failed(429)),
                    ("503", failed(503)),
                ] {
                    if refusal == Refusal::LmStudioSize && !before.is_empty() {
                        // Its prompt has fitted, so other requests may have filled the context.
                        continue;
                    }
                    let runs = Runs::new(vec![refused(&before, refusal), second]);
                    let server = Mock::with(&["m"]).await;
                    server.respond_by(runs.clone());
                    let node = node(&[settings("a", &server)], &[]).await;
                    let start = Instant::now();
                    let got = read(ask(&node, &json!({})).await).await;
                    let (count, took) = (runs.count(), start.elapsed());
                    if got.error != refusal.message() || count > 2 || took.as_secs() > 0 {
                        wrong.push(format!(
                            "{refusal:?}, then {then}, continues {continues}: {count} runs in {took:?}, {:?} {:?}",
                            got.text, got.error
                        ));
                    }
                    node.kill().await;
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_request_outlasts_several_overflows_of_a_shared_context() {
    let overflow = vec![stream(), event(&SharedContext::error()), end()];
    let full = vec![answer(503, r#"{"error":{"message":"no slot"}}"#)];
    for settings in [plain_provider, provider] {
        let runs = [vec![overflow.clone(); 3], vec![full.clone(), rest()]].concat();
        let got = ask_only_server(CHAT, settings, runs).await;
        assert!(got.is_complete && got.text == "three", "{got:?}");
    }
}

/// The model may have thought in silence, which a service charges for.
#[tokio::test(start_paused = true)]
async fn a_refusal_of_the_content_after_a_long_silence_is_not_repeated() {
    let silence = Step::Wait(Duration::from_secs(28));
    let runs = vec![refused(&[silence], Refusal::Forwarded), rest()];
    let got = ask_only_server(CHAT, plain_provider, runs).await;
    assert_eq!(got.error, Refusal::Forwarded.message());
}

#[tokio::test(start_paused = true)]
async fn the_events_before_a_refusal_of_the_second_server_belong_to_the_answer() {
    let word = json!({"id": "b", "choices": [{"delta": {"content": "One"}}]});
    let error = Refusal::Guardrail.event(ChatCompletions, 1);
    let role = super::event("a", &json!({"role": "assistant"}));
    let second = vec![stream(), part(&format!("data: {word}\n\n{error}")), end()];
    let got = ask_only_server(CHAT, provider, vec![broken(&[role]), second]).await;
    assert_eq!(
        (&*got.text, &*got.error),
        ("One", Refusal::Guardrail.message())
    );
    assert_eq!(got.ids, ["a"]);
}

/// Batches read their answers in this way.
#[tokio::test(start_paused = true)]
async fn a_response_that_is_refused_after_its_last_event_is_no_whole_answer() {
    let last = json!({"type": "response.completed", "response": {"status": "completed"}});
    let parts = [
        format!("data: {last}\n\n"),
        Refusal::Guardrail.event(Responses, 1),
    ];
    for (count, is_whole) in [(1, true), (2, false)] {
        let frames = parts
            .clone()
            .map(|it| Ok::<_, BoxError>(Frame::data(Bytes::from(it))));
        let frames = futures_util::stream::iter(frames.into_iter().take(count));
        let response = Response::builder().header("content-type", "text/event-stream");
        let response = response.body(Body::new(StreamBody::new(frames))).unwrap();
        let answer = WholeAnswer::read(Responses, response, 1_000, |_| ()).await;
        assert_eq!(answer.is_ok(), is_whole);
    }
}
