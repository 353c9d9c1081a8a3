//! Batches get their answers from ordinary model servers: untidy ones, slow ones, and those that a request breaks.

use super::{Mesh, lines_of};
use crate::support::{kill_and_wait, post_with, wait_for_members};
use astromesh_core::http::{Body, BoxError};
use astromeshd::Daemon;
use futures_util::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::Method;
use hyper::body::Frame;
use hyper::header::RETRY_AFTER;
use lab::servers::known_errors::KnownError;
use lab::servers::raw::{Mock, Step};
use lab::servers::scripted::{
    MockServer, ReceivedRequest, reply, reply_json, stream_response, text_response,
};
use lab::servers::vendors::ModelServer;
use serde_json::{Value, json};
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

fn prompt(request: &ReceivedRequest) -> u64 {
    request.json()["messages"][0]["content"].as_u64().unwrap()
}

#[tokio::test(start_paused = true)]
async fn indented_answers_that_an_earlier_release_has_stored_are_recovered() {
    let mesh = Mesh::new(MockServer::new(|_, _| text_response("yes")).await);
    let home = TempDir::new().unwrap();
    let node = mesh.start("desk", &home, &[]).await;
    let batch = mesh.hand_in("ana", &node, 3).await;
    let state = mesh.wait_until_completed("ana", &node, &batch).await;
    let output = mesh.output("ana", &node, &state).await;
    assert_eq!(lines_of(&output).len(), 3);
    kill_and_wait(node).await;

    let file = super::results_file(&home, "desk", &batch);
    let stored = fs::read_to_string(&file).unwrap();
    assert!(stored.contains(r#""body":{""#), "{stored}");
    fs::write(&file, stored.replace(r#""body":{""#, "\"body\":{\n  \"")).unwrap();
    let node = mesh.start("desk", &home, &[]).await;
    let state = mesh.wait_until_completed("ana", &node, &batch).await;
    assert_eq!(mesh.output("ana", &node, &state).await, output);
    assert_eq!(mesh.model.requests().len(), 3);
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn an_answer_goes_on_while_tokens_come() {
    // Without a stream, the answer takes longer than the node waits.
    let model = MockServer::new(|request, _| {
        let done = json!({"type": "response.completed", "response": {"status": "completed", "output": ["done"]}});
        match (request.json()["stream"] == true, &*request.path) {
            (false, _) => None,
            (true, "/v1/responses") => reply(200, "text/event-stream", format!("data: {done}\n\n")),
            (true, _) => stream_response("a löng answer", &[]),
        }
    });
    let mesh = Mesh::new(model.await);
    let home = TempDir::new().unwrap();
    let node = mesh.start("desk", &home, &[]).await;
    let batch = mesh.hand_in("ana", &node, 1).await;
    let state = mesh.wait_until_completed("ana", &node, &batch).await;
    let line = lines_of(&mesh.output("ana", &node, &state).await).remove(0);
    let answer = &line["response"]["body"];
    assert_eq!(answer["object"], "chat.completion");
    assert_eq!(answer["choices"][0]["message"]["content"], "a löng answer");
    assert_eq!(answer["usage"]["total_tokens"], 12);
    let body = r#"{"model": "m", "input": "a", "background": true}"#;
    assert_eq!(
        mesh.respond_in_background(&node, body).await["output"],
        json!(["done"])
    );
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_server_that_refuses_streams_gets_the_request_as_it_is() {
    let model = MockServer::new(|request, _| {
        if request.json()["stream"] == true {
            return reply_json(
                400,
                &json!({"error": {"message": "cannot stream this model"}}),
            );
        }
        text_response("yes")
    });
    let mesh = Mesh::new(model.await);
    let home = TempDir::new().unwrap();
    let node = mesh.start("desk", &home, &[]).await;
    let batch = mesh.hand_in("ana", &node, 1).await;
    let state = mesh.wait_until_completed("ana", &node, &batch).await;
    assert_eq!(state["request_counts"]["completed"], 1);
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_blocked_line_is_not_sent_again_without_a_stream() {
    let block = KnownError::with("about streaming");
    for is_event in [false, true] {
        let model = MockServer::new(move |request, _| {
            if request.json()["stream"] != true {
                text_response("yes")
            } else if is_event {
                reply(200, "text/event-stream", block.event().unwrap())
            } else {
                reply(block.status, "application/json", block.body)
            }
        });
        let mesh = Mesh::new(model.await);
        let home = TempDir::new().unwrap();
        let node = mesh.start("desk", &home, &[]).await;
        let batch = mesh.hand_in("ana", &node, 1).await;
        let state = mesh.wait_until_completed("ana", &node, &batch).await;
        assert_eq!(state["request_counts"]["failed"], 1, "{is_event}");
        let sent = mesh.model.requests();
        assert!(
            sent.iter().all(|it| it.json()["stream"] == true),
            "{is_event}"
        );
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_background_request_keeps_the_order_of_its_keys() {
    let model = MockServer::new(|_, _| reply_json(200, &json!({"status": "completed"})));
    let mesh = Mesh::new(model.await);
    let home = TempDir::new().unwrap();
    let node = mesh.start("desk", &home, &[]).await;
    let schema = r#"{"reasoning": 1.50, "confidence": {}, "answer": {}}"#;
    let body =
        format!("{{\"model\": \"m\", \"background\": true, \"text\": {{\n\"schema\": {schema}}}}}");
    mesh.respond_in_background(&node, &body).await;
    let sent = mesh.model.requests().remove(0).body;
    assert!(sent.contains(schema), "{sent}");
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_request_that_times_out_among_others_has_not_failed() {
    // All five requests wait in the queue for longer than the node does, and one of them twice.
    let model = MockServer::new(|_, earlier| text_response("yes").filter(|_| earlier >= 6));
    let mut mesh = Mesh::new(model.await);
    mesh.spec = "limits: {inference_first_byte_timeout: 1s}".to_owned();
    let home = TempDir::new().unwrap();
    let node = mesh.start("desk", &home, &[]).await;
    let batch = mesh.hand_in("ana", &node, 5).await;
    let state = mesh.wait_until_completed("ana", &node, &batch).await;
    assert_eq!(state["request_counts"]["completed"], 5);
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_poison_job_fails_after_two_attempts() {
    let model = MockServer::new(|request, _| match prompt(request) {
        3 => reply_json(
            500,
            &json!({"error": {"message": "cannot parse the grammar"}}),
        ),
        _ => text_response("yes"),
    });
    let mesh = Mesh::new(model.await);
    let home = TempDir::new().unwrap();
    let node = mesh.start("desk", &home, &[]).await;
    let batch = mesh.hand_in("ana", &node, 8).await;
    let state = mesh.wait_until_completed("ana", &node, &batch).await;
    assert_eq!(
        state["request_counts"],
        json!({"total": 8, "completed": 7, "failed": 1})
    );
    let requests = mesh.model.requests();
    assert_eq!(requests.iter().filter(|it| prompt(it) == 3).count(), 2);
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_poison_job_crashes_at_most_three_servers() {
    let (mut servers, mut providers) = (Vec::new(), Vec::new());
    for number in 0..5 {
        let server = Mock::with(&["m"]).await;
        server.respond_with(vec![Step::Cut]);
        providers.push(format!(
            "{{name: p{number}, base_url: 'http://{}/v1'}}",
            server.address
        ));
        servers.push(server);
    }
    let mut mesh = Mesh::new(MockServer::new(|_, _| None).await);
    mesh.provider = providers.join(", ");
    let home = TempDir::new().unwrap();
    let node = mesh.start("desk", &home, &[]).await;
    let batch = mesh.hand_in("ana", &node, 1).await;
    let state = mesh.wait_until_completed("ana", &node, &batch).await;
    assert_eq!(state["request_counts"]["failed"], 1);
    let reached = servers.iter().filter(|it| !it.requests().is_empty());
    assert_eq!(reached.count(), 3);
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_line_outlasts_the_errors_of_a_proxy_whose_server_is_healthy() {
    let errors = AtomicUsize::new(0);
    let model = MockServer::new(move |request, _| {
        if prompt(request) == 0 && errors.fetch_add(1, Ordering::SeqCst) < 3 {
            return reply(502, "text/html", "<h1>Bad Gateway</h1>");
        }
        text_response("yes")
    });
    let mesh = Mesh::new(model.await);
    let home = TempDir::new().unwrap();
    let node = mesh.start("desk", &home, &[]).await;
    let batch = mesh.hand_in("ana", &node, 1).await;
    let chat = r#"{"model": "m", "messages": [{"role": "user", "content": 1}]}"#;
    for _ in 0..20 {
        post_with(
            &node.url(),
            "/v1/chat/completions",
            chat,
            mesh.headers("bob"),
        )
        .await;
        sleep(Duration::from_millis(500)).await;
    }
    let state = mesh.wait_until_completed("ana", &node, &batch).await;
    assert_eq!(state["request_counts"]["completed"], 1);
    node.kill().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_line_that_always_gets_the_error_of_a_proxy_fails_unless_all_requests_do() {
    for (others_are_answered, counts) in [
        (true, json!({"total": 1, "completed": 0, "failed": 1})),
        (false, json!({"total": 1, "completed": 1, "failed": 0})),
    ] {
        let errors = AtomicUsize::new(0);
        let model = MockServer::new(move |request, _| {
            let fails = match prompt(request) {
                0 => errors.fetch_add(1, Ordering::SeqCst) < 8,
                _ => !others_are_answered,
            };
            if fails {
                return reply(502, "text/html", "<h1>Bad Gateway</h1>");
            }
            text_response("yes")
        });
        let mesh = Mesh::new(model.await);
        let home = TempDir::new().unwrap();
        let node = mesh.start("desk", &home, &[]).await;
        let batch = mesh.hand_in("ana", &node, 1).await;
        // Other requests come only during the first two attempts.
        let chat = r#"{"model": "m", "messages": [{"role": "user", "content": 1}]}"#;
        for _ in 0..14 {
            let headers = mesh.headers("bob");
            post_with(&node.url(), "/v1/chat/completions", chat, headers).await;
            sleep(Duration::from_millis(500)).await;
        }
        sleep(Duration::from_secs(60)).await;
        let state = mesh.wait_until_completed("ana", &node, &batch).await;
        assert_eq!(state["request_counts"], counts);
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_requests_beside_a_poison_job_do_not_fail() {
    // The poison job breaks off all answers that have begun, or begin soon after it.
    let crashes = Arc::new(Crashes::default());
    let model = MockServer::new(move |request, _| {
        let (is_poison, crashes) = (prompt(request) == 0, Arc::clone(&crashes));
        let response = text_response("yes")?;
        Some(response.map(|body| delayed(body, async move { crashes.survives(is_poison).await })))
    });
    let mesh = Mesh::new(model.await);
    let home = TempDir::new().unwrap();
    let node = mesh.start("desk", &home, &[]).await;
    let batch = mesh.hand_in("ana", &node, 4).await;
    let state = mesh.wait_until_completed("ana", &node, &batch).await;
    assert_eq!(
        state["request_counts"],
        json!({"total": 4, "completed": 3, "failed": 1})
    );
    node.kill().await;
}

/// How often a server has crashed.
#[derive(Default)]
struct Crashes(AtomicUsize);

impl Crashes {
    async fn survives(&self, is_poison: bool) -> bool {
        let before = self.0.load(Ordering::SeqCst);
        sleep(Duration::from_millis(250)).await;
        self.0.fetch_add(usize::from(is_poison), Ordering::SeqCst);
        sleep(Duration::from_millis(250)).await;
        self.0.load(Ordering::SeqCst) == before
    }
}

/// A body that is sent after `work`, or breaks off if that returns false.
fn delayed(body: Body, work: impl Future<Output = bool> + Send + 'static) -> Body {
    let frame = async move {
        if !work.await {
            return Err(BoxError::from("the server has crashed"));
        }
        Ok(Frame::data(body.collect().await?.to_bytes()))
    };
    Body::new(StreamBody::new(stream::once(frame)))
}

#[tokio::test(start_paused = true)]
async fn an_ollama_server_gets_one_request_of_a_batch_at_a_time() {
    let running = Arc::new(AtomicUsize::new(0));
    let most = Arc::new(AtomicUsize::new(0));
    let seen = Arc::clone(&most);
    let ollama = ModelServer::Ollama.start_with(&["m:latest"], move |request, _| {
        if request.path != "/v1/chat/completions" {
            return reply_json(200, &json!({}));
        }
        seen.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
        let running = Arc::clone(&running);
        let work = async move {
            sleep(Duration::from_millis(100)).await;
            running.fetch_sub(1, Ordering::SeqCst) > 0
        };
        Some(text_response("yes")?.map(|body| delayed(body, work)))
    });
    let mut mesh = Mesh::new(ollama.await);
    mesh.provider = ModelServer::Ollama.provider("p", &mesh.model);
    let home = TempDir::new().unwrap();
    let node = mesh.start("desk", &home, &[]).await;
    let batch = mesh.hand_in("ana", &node, 5).await;
    let state = mesh.wait_until_completed("ana", &node, &batch).await;
    assert_eq!(state["request_counts"]["completed"], 5);
    assert_eq!(most.load(Ordering::SeqCst), 1);

    // A background request finds the model by its short name, as a chat does.
    let body = r#"{"model": "m", "input": "a", "background": true}"#;
    let begun = post_with(&node.url(), "/v1/responses", body, mesh.headers("ana")).await;
    assert_eq!(begun.json::<Value>().unwrap()["background"], true);
    node.kill().await;
}

/// Runs a batch of one request with these fields. Returns for each attempt whether it was a stream.
async fn streamed_attempts(model: MockServer, url: &str, mut body: Value) -> Vec<bool> {
    let mut mesh = Mesh::new(model);
    mesh.spec = "limits: {inference_first_byte_timeout: 1s}".to_owned();
    let home = TempDir::new().unwrap();
    let node = mesh.start("desk", &home, &[]).await;
    body["model"] = json!("m");
    let line = json!({"custom_id": "1", "method": "POST", "url": url, "body": body});
    let file = mesh.upload("ana", &node, &line.to_string()).await;
    let batch = json!({"input_file_id": file, "endpoint": url});
    let batch = mesh.create("ana", &node, &batch).await;
    let state = mesh.wait_until_completed("ana", &node, &batch).await;
    assert_eq!(state["request_counts"]["completed"], 1);
    node.kill().await;
    let requests = mesh.model.requests();
    requests
        .iter()
        .map(|request| request.json()["stream"] == true)
        .collect()
}

#[tokio::test(start_paused = true)]
async fn a_request_for_top_logprobs_is_not_streamed() {
    for (url, body, is_stream) in [
        (
            "/v1/chat/completions",
            json!({"logprobs": true, "top_logprobs": 20}),
            false,
        ),
        ("/v1/chat/completions", json!({"logprobs": false}), true),
        ("/v1/completions", json!({"logprobs": 0}), true),
        ("/v1/completions", json!({"logprobs": null}), true),
        (
            "/v1/responses",
            json!({"include": ["message.output_text.logprobs"], "top_logprobs": 20}),
            false,
        ),
        (
            "/v1/responses",
            json!({"include": ["reasoning.encrypted_content"]}),
            true,
        ),
    ] {
        let model = MockServer::new(|_, _| text_response("yes")).await;
        assert_eq!(
            streamed_attempts(model, url, body.clone()).await,
            [is_stream],
            "{body}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn log_probabilities_that_time_out_as_a_whole_answer_are_streamed() {
    let model = MockServer::new(|request, _| {
        stream_response("yes", &[]).filter(|_| request.json()["stream"] == true)
    });
    let body = json!({"logprobs": true, "top_logprobs": 20});
    let attempts = streamed_attempts(model.await, "/v1/chat/completions", body).await;
    assert_eq!(attempts, [false, true]);
}

#[tokio::test(start_paused = true)]
async fn log_probabilities_that_a_proxy_cuts_off_as_a_whole_answer_are_streamed() {
    for status in [500, 502, 503] {
        let model = MockServer::new(move |request, earlier| {
            if request.json()["stream"] == true {
                stream_response("yes", &[])
            } else if earlier == 0 {
                reply(status, "text/plain", "the connection was idle")
            } else {
                text_response("yes")
            }
        });
        let body = json!({"logprobs": true, "top_logprobs": 20});
        let attempts = streamed_attempts(model.await, "/v1/chat/completions", body).await;
        assert_eq!(attempts, [false, true], "{status}");
    }
}

#[tokio::test(start_paused = true)]
async fn log_probabilities_without_alternatives_are_streamed() {
    for body in [
        json!({"logprobs": true}),
        json!({"logprobs": true, "top_logprobs": 0}),
    ] {
        let model = MockServer::new(|_, _| text_response("yes")).await;
        let attempts = streamed_attempts(model, "/v1/chat/completions", body).await;
        assert_eq!(attempts, [true]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_waits_for_credit_and_for_the_end_of_a_rate_limit() {
    const REFUSING: Duration = Duration::from_secs(45);
    for status in [402, 429] {
        let end = Instant::now() + REFUSING;
        let model = MockServer::new(move |_, _| {
            if Instant::now() >= end {
                return text_response("yes");
            }
            let mut refusal = reply_json(status, &json!({"error": {"message": "not now"}}))?;
            let wait = REFUSING.as_secs().into();
            refusal.headers_mut().insert(RETRY_AFTER, wait);
            Some(refusal)
        });
        let (mesh, home) = (Mesh::new(model.await), TempDir::new().unwrap());
        let node = mesh.start("desk", &home, &[]).await;
        let batch = mesh.hand_in("ana", &node, 1).await;
        sleep(REFUSING).await;
        let state = mesh.wait_until_completed("ana", &node, &batch).await;
        assert_eq!(state["request_counts"]["completed"], 1, "{status}: {state}");
        if status == 429 {
            assert_eq!(mesh.model.requests().len(), 2);
        }
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_for_a_key_from_the_shell_ends_after_a_restart_of_its_machine() {
    const AWAY: Duration = Duration::from_secs(20);
    let back = Instant::now() + AWAY;
    let model =
        MockServer::new(move |_, _| text_response("yes").filter(|_| Instant::now() >= back));
    let (mesh, homes) = (
        Mesh::new(model.await),
        [(); 2].map(|()| TempDir::new().unwrap()),
    );
    let friend = mesh
        .node("friend", &homes[0], &[])
        .services("inference: false");
    let friend = friend.start().await;
    let laptop = async || {
        let mut settings = mesh.node("laptop", &homes[1], &[&friend]).settings();
        settings.providers[0].is_local_only = true;
        let laptop = Daemon::start(settings).await.unwrap();
        wait_for_members(&[&friend, &laptop]).await;
        laptop
    };
    let first = laptop().await;
    let batch = mesh.hand_in("ana", &first, 20).await;
    sleep(AWAY / 4).await;
    kill_and_wait(first).await;
    sleep(AWAY).await;
    let next = laptop().await;
    sleep(3 * AWAY).await;
    let state = mesh.wait_until_completed("ana", &next, &batch).await;
    assert_eq!(state["request_counts"]["completed"], 20, "{state}");
    let metrics = mesh.call("ana", &friend, Method::GET, "/metrics").await;
    let metrics = String::from_utf8_lossy(&metrics.body);
    assert!(
        metrics.contains("\nastromesh_batch_disk_errors_total 0"),
        "{metrics}"
    );
}
