//! The limits for an answer that begins again because its client has no text yet, and servers that the sweep in `cuts` does not have.

use super::complete_answers::{event, mesh_of, plain_provider};
use super::{Got, ask, last, provider, read, rest, text};
use crate::support::provider_node::node;
use crate::support::{QUICK, TestNode, member, open, settle};
use astromeshd::Daemon;
use lab::servers::raw::{Mock, ReceivedRequest, Responder, Step, answer, end, part, stream};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

#[derive(Debug)]
pub(super) struct Runs {
    /// The steps of each run, on whichever server it is. The last ones repeat.
    steps: Vec<Vec<Step>>,
    /// The server of each run so far.
    hosts: Mutex<Vec<String>>,
}

impl Runs {
    pub(super) fn new(steps: Vec<Vec<Step>>) -> Arc<Self> {
        Arc::new(Self {
            steps,
            hosts: Mutex::default(),
        })
    }

    pub(super) fn count(&self) -> usize {
        self.hosts.lock().unwrap().len()
    }
}

impl Responder for Runs {
    fn steps(&self, request: &ReceivedRequest) -> Vec<Step> {
        if request.body.is_empty() {
            return vec![answer(404, "{}")];
        }
        let mut hosts = self.hosts.lock().unwrap();
        hosts.push(request.headers["host"].clone());
        self.steps[hosts.len().min(self.steps.len()) - 1].clone()
    }
}

pub(super) fn broken(events: &[Step]) -> Vec<Step> {
    [
        &[stream()],
        events,
        &[Step::Wait(Duration::from_millis(50)), Step::Cut],
    ]
    .concat()
}

/// What a client gets from the only server, with a limit of one token.
pub(super) async fn ask_only_server(
    path: &str,
    provider: fn(&str, &Mock) -> String,
    runs: Vec<Vec<Step>>,
) -> Got {
    let server = Mock::with(&["m"]).await;
    server.respond_by(Runs::new(runs));
    let node = node(&[provider("a", &server)], &[]).await;
    read(open(&node, path, r#"{"model":"m","stream":true,"max_tokens":1}"#).await).await
}

#[tokio::test(start_paused = true)]
async fn a_prompt_that_kills_its_servers_after_the_head_ends_two() {
    let error = event(&json!({"error": {"message": "the engine is dead", "code": 500}}));
    let error = vec![stream(), error, end()];
    for runs in [
        vec![broken(&[])],
        vec![error],
        vec![broken(&[]), vec![Step::Cut]],
    ] {
        let runs = Runs::new(runs);
        let mut servers = Vec::new();
        for _ in 0..4 {
            let server = Mock::with(&["m"]).await;
            server.respond_by(runs.clone());
            servers.push(server);
        }
        let nodes = mesh_of(&servers.iter().collect::<Vec<_>>()).await;
        let got = read(ask(&nodes[0], &json!({})).await).await;
        assert!(!got.error.is_empty(), "{got:?}");
        // A node sends a request to the same server again if an idle connection turns out to be closed.
        let hosts = BTreeSet::from_iter(runs.hosts.lock().unwrap().clone());
        assert_eq!(hosts.len(), 2, "{got:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_only_server_begins_again_when_it_is_back() {
    let loading = vec![answer(503, r#"{"error":{"message":"Loading model"}}"#)];
    let runs = vec![broken(&[]), loading.clone(), loading, rest()];
    let got = ask_only_server(super::CHAT, plain_provider, runs).await;
    assert!(got.is_complete && got.text == "three", "{got:?}");
}

#[tokio::test(start_paused = true)]
async fn only_a_server_that_continues_answers_is_waited_for() {
    let loading = vec![answer(503, r#"{"error":{"message":"Loading model"}}"#)];
    let runs = [vec![broken(&[])], vec![loading; 6], vec![rest()]].concat();
    let got = ask_only_server(super::CHAT, provider, runs.clone()).await;
    assert!(got.is_complete, "{got:?}");
    let got = ask_only_server(super::CHAT, plain_provider, runs).await;
    assert!(got.error.contains("Loading model"), "{got:?}");
}

/// A model that thinks in silence would be paid for twice, and its client would wait twice.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_stream_that_times_out_begins_again_only_where_answers_are_continued() {
    const SPEECH: &str = "/v1/audio/speech";
    let before_the_text = [
        super::event("a", &json!({"role": "assistant", "content": ""})),
        super::event("a", &json!({"reasoning_content": "Hm"})),
        part("data: {\"id\":"),
    ];
    let mut cases = vec![(SPEECH, &before_the_text[..0], true, 1)];
    for count in 0..=before_the_text.len() {
        cases.push((super::CHAT, &before_the_text[..count], false, 1));
        cases.push((super::CHAT, &before_the_text[..count], true, 2));
    }
    for (path, events, continues, expected_runs) in cases {
        for is_on_gateway in [true, false] {
            let runs = Runs::new(vec![[&[stream()], events, &[Step::Hang]].concat(), rest()]);
            let server = Mock::with(&["m"]).await;
            server.respond_by(runs.clone());
            let provider = format!(
                "{{name: p, base_url: 'http://{}/v1', continues: {continues}}}",
                server.address
            );
            // The silence outlasts the first keep-alive.
            let node = |name| {
                TestNode::new(name)
                    .mesh(QUICK)
                    .limits("inference_idle_timeout: 30s")
            };
            let worker = node("worker")
                .services("inference: true")
                .provider(&provider)
                .start()
                .await;
            let gateway = node("gateway")
                .seed(&worker)
                .services("inference: false")
                .start()
                .await;
            settle(&[&gateway, &worker]).await;

            let called = if is_on_gateway { &gateway } else { &worker };
            let body = r#"{"model":"m","stream":true,"stream_format":"sse"}"#;
            let got = read(open(called, path, body).await).await;
            assert_eq!(
                (runs.hosts.lock().unwrap().len(), got.is_complete),
                (expected_runs, expected_runs == 2),
                "{path} after {} parts, continues: {continues}, gateway: {is_on_gateway}: {got:?}",
                events.len()
            );
        }
    }
}

/// A proxy before the server closes the connection at its own timeout, or sends an error.
#[tokio::test(start_paused = true)]
async fn a_stream_that_fails_after_a_long_silence_counts_as_timed_out() {
    let error = event(&json!({"error": {"message": "upstream timeout", "code": 504}}));
    for path in [super::CHAT, "/v1/audio/speech"] {
        for (seconds, begins_again) in [(5, true), (15, false)] {
            for failure in [Step::Cut, error.clone()] {
                let wait = Step::Wait(Duration::from_secs(seconds));
                let first = vec![
                    stream(),
                    wait.clone(),
                    part(": alive\n\n"),
                    wait,
                    failure,
                    end(),
                ];
                let got = ask_only_server(path, plain_provider, vec![first, rest()]).await;
                assert_eq!(got.is_complete, begins_again, "{path} {seconds}: {got:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_request_for_media_is_not_repeated() {
    for error in [
        json!({"message": "refused", "code": 400}),
        json!({"message": "refused", "type": "image_generation_user_error"}),
    ] {
        let first = vec![
            stream(),
            event(&json!({"type": "error", "error": error})),
            end(),
        ];
        let runs = vec![first, rest()];
        let got = ask_only_server("/v1/images/generations", plain_provider, runs).await;
        assert_eq!(got.error, "refused", "{got:?}");
    }
}

/// This happens if the servers are restarted one after the other.
#[tokio::test(start_paused = true)]
async fn thoughts_show_that_the_prompt_did_not_cause_an_earlier_crash() {
    let thought = super::event("a", &json!({"reasoning_content": "Hm"}));
    // The first server gets the request twice, because its idle connection turns out to be closed.
    let cut = vec![Step::Cut];
    let runs = Runs::new(vec![cut.clone(), cut, broken(&[thought]), rest()]);
    let mut servers = Vec::new();
    for _ in 0..3 {
        let server = Mock::with(&["m"]).await;
        server.respond_by(runs.clone());
        servers.push(server);
    }
    let nodes = mesh_of(&servers.iter().collect::<Vec<_>>()).await;
    let got = read(ask(&nodes[0], &json!({})).await).await;
    assert!(got.is_complete && got.text == "three", "{got:?}");
    let hosts = BTreeSet::from_iter(runs.hosts.lock().unwrap().clone());
    assert_eq!(hosts.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn thoughts_that_fill_the_context_begin_again_only_once() {
    let error = json!({"error": {"message": "Context size has been exceeded.", "code": 500}});
    let full = vec![
        stream(),
        super::event("a", &json!({"reasoning_content": "Hm"})),
        Step::Wait(Duration::from_millis(50)),
        event(&error),
        end(),
    ];
    for (overflows, is_complete) in [(1, true), (2, false)] {
        let runs = [vec![full.clone(); overflows], vec![rest()]].concat();
        let got = ask_only_server(super::CHAT, plain_provider, runs).await;
        assert_eq!(got.is_complete, is_complete, "{got:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_rest_that_is_no_stream_is_an_error() {
    let runs = vec![broken(&[]), vec![answer(200, r#"{"choices":[]}"#)]];
    let got = ask_only_server(super::CHAT, provider, runs).await;
    assert!(got.error.contains("no stream"), "{got:?}");
}

#[tokio::test(start_paused = true)]
async fn a_server_that_ignores_the_limit_loses_no_word() {
    let rest = [
        vec![stream(), text("b", "two "), text("b", "three")],
        last("b", 9, 2),
    ];
    let runs = vec![broken(&[text("a", "One ")]), rest.concat()];
    let got = ask_only_server(super::CHAT, provider, runs).await;
    assert_eq!(got.text, "One two three");
    assert!(got.all.contains(r#""finish_reason":"stop""#), "{got:?}");
}

#[tokio::test(start_paused = true)]
async fn signed_thoughts_are_not_joined() {
    let block = json!({"type": "content_block_start", "index": 0, "content_block": {"type": "thinking", "signature": ""}});
    let item = json!({"type": "response.output_item.added", "item": {"type": "reasoning", "encrypted_content": "gAAA"}});
    for (path, first) in [("/v1/messages", block), ("/v1/responses", item)] {
        let got = ask_only_server(path, plain_provider, vec![broken(&[event(&first)])]).await;
        assert!(got.all.contains("can continue an answer"), "{got:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_response_that_begins_again_ends_with_the_id_under_which_it_is_stored() {
    let response =
        |kind: &str, id: &str| event(&json!({"type": kind, "response": {"id": id, "store": true}}));
    let second = vec![
        stream(),
        response("response.created", "stored"),
        response("response.completed", "stored"),
        end(),
    ];
    let runs = vec![broken(&[response("response.created", "failed")]), second];
    let got = ask_only_server("/v1/responses", plain_provider, runs).await;
    assert!(got.all.contains(r#""id":"stored""#), "{got:?}");
}

#[tokio::test(start_paused = true)]
async fn thoughts_of_two_runs_never_get_one_signature() {
    let chat = |detail| json!({"choices": [{"delta": {"reasoning": "Hm", "reasoning_details": [detail]}}]});
    let delta = |delta| json!({"type": "content_block_delta", "index": 0, "delta": delta});
    let item = |kind, secret| json!({"type": kind, "item": {"type": "reasoning", "encrypted_content": secret}});
    for (path, thoughts, signature) in [
        (
            super::CHAT,
            vec![chat(json!({"text": "Hm"}))],
            chat(json!({"signature": "SEAL"})),
        ),
        (
            super::CHAT,
            vec![chat(json!({"text": "Hm", "format": "unknown"}))],
            chat(json!({"signature": "SEAL", "format": "unknown"})),
        ),
        (
            "/v1/messages",
            vec![
                json!({"type": "content_block_start", "index": 0, "content_block": {"type": "thinking", "signature": ""}}),
                delta(json!({"thinking": "Hm"})),
            ],
            delta(json!({"signature": "SEAL"})),
        ),
        (
            "/v1/responses",
            vec![
                item("response.output_item.added", "gAAA"),
                json!({"type": "response.reasoning_summary_text.delta", "delta": "Hm"}),
            ],
            item("response.output_item.done", "SEAL"),
        ),
    ] {
        let thoughts: Vec<_> = thoughts.iter().map(event).collect();
        let second = [&[stream()], &thoughts[..], &[event(&signature), end()]].concat();
        for settings in [plain_provider, provider] {
            let got =
                ask_only_server(path, settings, vec![broken(&thoughts), second.clone()]).await;
            assert!(
                got.all.contains("broke off") && !got.all.contains("SEAL"),
                "{got:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn thoughts_from_openrouter_begin_again_only_if_they_are_plain_text() {
    for (format, field, restarts) in [
        ("unknown", "text", true),
        ("unknown", "signature", false),
        ("unknown", "data", false),
        ("anthropic-claude-v1", "text", false),
        ("google-gemini-v1", "text", false),
        ("openai-responses-v1", "summary", false),
    ] {
        let details = json!([{"format": format, field: "Hm", "index": 0}]);
        let delta = json!({"reasoning": "Hm", "reasoning_details": details});
        let runs = Runs::new(vec![broken(&[super::event("a", &delta)]), rest()]);
        let server = Mock::with(&["m"]).await;
        server.respond_by(runs.clone());
        let node = node(&[plain_provider("a", &server)], &[]).await;
        let got = read(ask(&node, &json!({})).await).await;
        let expected = (restarts, 1 + usize::from(restarts));
        assert_eq!((got.is_complete, runs.count()), expected, "{got:?}");
    }
}

async fn worker(provider: &str, gateway: &Daemon) -> Daemon {
    TestNode::new("desk")
        .mesh(QUICK)
        .seed(gateway)
        .services("inference: true")
        .provider(provider)
        .limits("stop_timeout: 8s")
        .start()
        .await
}

#[tokio::test(start_paused = true)]
async fn thoughts_outlast_an_orderly_restart_of_the_only_node_unless_they_are_paid() {
    for continues in [false, true] {
        let thought = super::event("a", &json!({"reasoning_content": "Hm"}));
        let runs = Runs::new(vec![vec![stream(), thought, Step::Hang], rest()]);
        let server = Mock::with(&["m"]).await;
        server.respond_by(runs.clone());
        let settings = if continues { provider } else { plain_provider };
        let gateway = member("gateway", &[], "inference: false").await;
        let desk = worker(&settings("p", &server), &gateway).await;
        settle(&[&gateway, &desk]).await;
        let answer = ask(&gateway, &json!({})).await;
        let restart = async {
            desk.stop().await;
            sleep(Duration::from_secs(6)).await;
            worker(&settings("p", &server), &gateway).await
        };
        let (got, _desk) = tokio::join!(read(answer), Box::pin(restart));
        let expected = (continues, 1 + usize::from(continues));
        assert_eq!((got.is_complete, runs.count()), expected, "{got:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_former_member_with_the_model_causes_no_request_to_a_paid_service() {
    let silence = Step::Wait(Duration::from_secs(28));
    let runs = Runs::new(vec![broken(&[silence]), rest()]);
    let (paid, own) = (Mock::with(&["m"]).await, Mock::with(&["m"]).await);
    paid.respond_by(runs.clone());
    let nodes = mesh_of(&[&paid]).await;
    let desk = worker(&provider("p", &own), &nodes[0]).await;
    settle(&[&nodes[0], &nodes[1], &desk]).await;
    desk.stop().await;
    sleep(Duration::from_secs(5)).await;
    let got = read(ask(&nodes[0], &json!({})).await).await;
    assert_eq!((got.is_complete, runs.count()), (false, 1), "{got:?}");
}
