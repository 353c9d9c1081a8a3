//! All entry points, the health of the agent and the record of the request agree on how a stream has ended. The tests of `astromeshctl`
//! read the same streams.

use super::table::{ENTRIES, Entry, Kind, Mesh};
use crate::agents::protocol::Reply;
use crate::support::{Reports, eventually, post};
use astromesh_core::http::{Body, BoxError};
use astromesh_core::streams::event_splitter::MAX_HELD_BYTES;
use futures_util::{StreamExt, stream};
use http_body_util::StreamBody;
use hyper::Response;
use hyper::body::{Bytes, Frame};
use lab::run_streams::{Expected, RunStream};
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

const RUN: &str = "/v1/agents/ana/run";

/// Waits until the worker has counted this number of runs, and returns how many of them have failed.
async fn failed_runs(mesh: &Mesh, runs: u64) -> u64 {
    let mut health = Value::Null;
    eventually("the run is counted", async || {
        let list = mesh.worker.get_json("/v1/mesh/servers").await;
        let mut nodes = list["nodes"].as_array().unwrap().iter();
        let worker = nodes.find(|node| node["node"] == "worker").unwrap();
        let mut agents = worker["agents"].as_array().unwrap().iter();
        health = agents.find(|agent| agent["name"] == "ana").unwrap()["health"].clone();
        health["total_requests"] == runs
    })
    .await;
    health["total_errors"].as_u64().unwrap_or_default()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn each_reader_comes_to_the_same_result_wherever_a_stream_ends() {
    compare_readers(1).await;
}

#[tokio::test(start_paused = true)]
async fn each_reader_comes_to_the_same_result_for_a_sample_of_streams() {
    compare_readers(13).await;
}

async fn compare_readers(one_in: usize) {
    let current = Arc::new(Mutex::new(None::<RunStream>));
    let sent = Arc::clone(&current);
    let mesh = Mesh::start(Kind::Server, move |_| {
        sent.lock().unwrap().as_ref()?.response()
    })
    .await;
    let (mut runs, mut failures, mut wrong) = (0, 0, Vec::new());
    for stream in RunStream::all().into_iter().step_by(one_in) {
        *current.lock().unwrap() = Some(stream.clone());
        let is_failure = stream.expected == Expected::Failure;
        let answer = match stream.expected {
            Expected::Answer(answer) => Some(answer),
            Expected::Failure | Expected::Incomplete | Expected::UnknownForm => None,
        };
        for entry in ENTRIES {
            let mut check = |part: &str, is_right: bool| {
                if !is_right {
                    wrong.push(format!("{part} at {entry:?}: {stream:?}"));
                }
            };
            let mut is_served = !is_failure;
            if matches!(entry, Entry::Run | Entry::StreamedRun) {
                let run = json!({"query": "hi", "stream": entry == Entry::StreamedRun});
                let response = post(&mesh.gateway, RUN, &run.to_string()).await;
                check("bytes", response.body == stream.body.as_bytes());
            } else if stream.expected == Expected::UnknownForm
                && stream.content_type != "text/event-stream"
                && !matches!(entry, Entry::Chat | Entry::StreamedChat)
            {
                // These entry points forward such a body as a file.
                continue;
            } else {
                check("answer", mesh.ask(entry).await.answer.as_deref() == answer);
                is_served = answer.is_some();
            }
            runs += 1;
            let before = failures;
            failures = failed_runs(&mesh, runs).await;
            check("health", (failures > before) == is_failure);
            let record = mesh.last_record().await;
            if !matches!(entry, Entry::Callback | Entry::Background) {
                let outcome = if is_served { "success" } else { "failed" };
                check("record", record["outcome"] == outcome);
                check(
                    "attempt",
                    (record["attempts"][0]["outcome"] == "success") != is_failure,
                );
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// A stream whose server pauses for six seconds before each part.
fn slow_stream(parts: Vec<String>) -> Reply {
    let frames = stream::iter(parts).then(|part| async move {
        sleep(Duration::from_secs(6)).await;
        Ok::<_, BoxError>(Frame::data(Bytes::from(part + "\n\n")))
    });
    let head = Response::builder().header("content-type", "text/event-stream");
    head.body(Body::new(StreamBody::new(frames))).ok()
}

#[tokio::test(start_paused = true)]
async fn text_after_an_error_stops_the_timeout_and_silence_does_not() {
    for (next, answer, failures) in [
        (r#"data: {"delta":"Lisbon"}"#, Some("Lisbon"), 0),
        (": keep-alive", None, 1),
    ] {
        let parts = [
            r#"data: {"error":"timeout"}"#,
            next,
            r#"data: {"answer":"Lisbon"}"#,
        ];
        let mesh = Mesh::start(Kind::Server, move |_| {
            slow_stream(parts.map(str::to_owned).into())
        })
        .await;
        assert_eq!(mesh.ask(Entry::Chat).await.answer.as_deref(), answer);
        assert_eq!(failed_runs(&mesh, 1).await, failures);
    }
}

#[tokio::test(start_paused = true)]
async fn an_agent_may_take_its_time_after_an_error_in_its_own_form() {
    let parts = [
        r#"data: {"type":"error","message":"the search has failed"}"#,
        ": keep-alive",
        r#"data: {"answer":"Lisbon"}"#,
    ];
    let mesh = Mesh::start(Kind::Server, move |_| {
        slow_stream(parts.map(str::to_owned).into())
    })
    .await;
    let answer = mesh.ask(Entry::Chat).await.answer;
    assert_eq!(answer.as_deref(), Some("Lisbon"));
    assert_eq!(failed_runs(&mesh, 1).await, 0);
}

#[tokio::test(start_paused = true)]
async fn an_answer_that_is_too_long_to_be_held_is_a_success() {
    let mesh = Mesh::start(Kind::Server, |_| {
        slow_stream(vec![
            format!(r#"data: {{"answer":"{}"}}"#, "x".repeat(2 * MAX_HELD_BYTES)),
            r#"data: {"status":"done","detail":"history saved"}"#.to_owned(),
        ])
    })
    .await;
    let response = post(&mesh.gateway, RUN, r#"{"query":"hi"}"#).await;
    assert!(response.body.len() > 2 * MAX_HELD_BYTES);
    assert_eq!(failed_runs(&mesh, 1).await, 0);
    assert_eq!(mesh.last_record().await["outcome"], "success");
}
