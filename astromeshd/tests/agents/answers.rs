//! What the server of an agent sends reaches the client unchanged, from its own node and through a gateway.

use crate::support::agent_nodes::{agent_worker, gateway, http_agent, wait_for_replicas};
use crate::support::post;
use astromesh_core::http::{Answer, Body};
use hyper::header::HeaderName;
use hyper::{Method, Response};
use lab::servers::scripted::{MockServer, reply};

/// The answers of the worker and of its gateway to a run, if the server sends `response`.
async fn answers(
    response: impl Fn() -> Option<Response<Body>> + Send + Sync + 'static,
) -> [Answer; 2] {
    let server = MockServer::new(move |request, _| match request.method {
        Method::POST => response(),
        _ => reply(200, "text/plain", ""),
    });
    let (gateway, server) = (gateway().await, server.await);
    let agents = [("writer", http_agent(&server, "/run", ""))];
    let worker = agent_worker("worker", Some(&gateway), &agents).await;
    wait_for_replicas(&gateway, "writer", 1).await;
    let (path, body) = (
        "/v1/agents/writer/run",
        r#"{"query":"hi","session_id":"s"}"#,
    );
    [
        post(&worker, path, body).await,
        post(&gateway, path, body).await,
    ]
}

/// A JSON answer with so many header fields, of which three are its type, its length and the date.
fn with_fields(count: usize) -> Option<Response<Body>> {
    let mut response = reply(200, "application/json", r#"{"answer":""}"#)?;
    for number in 3..count {
        let name = HeaderName::try_from(format!("x-field-{number}")).unwrap();
        response.headers_mut().insert(name, number.into());
    }
    Some(response)
}

#[tokio::test(start_paused = true)]
async fn types_that_only_begin_like_json_are_forwarded() {
    const LINES: &str = "{\"delta\":\"one\"}\n{\"delta\":\"two\"}\n";
    for kind in [
        "application/jsonl",
        "application/jsonlines",
        "application/json-seq",
    ] {
        for answer in answers(move || reply(200, kind, LINES)).await {
            assert_eq!(
                (answer.status.as_u16(), &*answer.body),
                (200, LINES.as_bytes())
            );
            assert_eq!(answer.headers["content-type"], kind);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_json_answer_keeps_its_digits_and_the_order_of_its_keys() {
    const FIELDS: &str =
        r#"{"z": 12345678901234567890123, "answer": "\u00e9", "b": {"y": 1.10, "x": 1e999}"#;
    let usage = r#"{"prompt_tokens":0,"completion_tokens":0,"total_tokens":0}"#;
    let added =
        format!(r#""session_id":"s","model":"","usage":{usage},"steps":[],"node":"worker""#);
    let response = || {
        reply(
            200,
            "application/json; charset=utf-8",
            format!("{FIELDS}}}"),
        )
    };
    for answer in answers(response).await {
        assert_eq!(
            String::from_utf8(answer.body).unwrap(),
            format!("{FIELDS},{added}}}")
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_gateway_accepts_each_header_that_a_worker_accepts() {
    for answer in answers(|| with_fields(100)).await {
        assert_eq!(answer.status, 200);
        assert_eq!(answer.headers["x-field-99"], "99");
    }
    for answer in answers(|| with_fields(101)).await {
        assert_eq!(answer.status, 502);
        assert!(
            answer.detail().contains("more than 100 fields"),
            "{}",
            answer.detail()
        );
    }
}

/// Between nodes, this status says that nothing was run.
#[tokio::test(start_paused = true)]
async fn a_421_of_the_server_is_its_answer() {
    for answer in answers(|| reply(421, "text/plain", "not here")).await {
        assert_eq!(
            (answer.status.as_u16(), &*answer.body),
            (421, &b"not here"[..])
        );
        assert_eq!(answer.headers["x-astromesh-routed-to"], "worker");
    }
}
