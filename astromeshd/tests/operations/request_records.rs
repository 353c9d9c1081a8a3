//! The record of a request says where its time went and why it went to its server, has none of its text, and is not for everybody.

use crate::models::stalls::worker;
use crate::support::chats::{chat, is_whole};
use crate::support::{
    CHAT, Reports, STEADY, TestNode, client, eventually, get, header_map, kill_and_wait, open,
    post, post_with, run, settle, steady_member,
};
use astromesh_core::api::{
    AttemptOutcome, RequestList, RequestOutcome, RequestRecord, RequestTokens, ServiceKind,
};
use astromesh_core::http::{Answer, Body, empty};
use astromesh_core::report::request_steps::steps;
use astromeshd::Daemon;
use futures_util::stream;
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame};
use hyper::{Method, Request, Response};
use lab::servers::engine::{Kind, Server};
use lab::servers::scripted::{MockServer, reply_json};
use serde_json::json;
use std::time::Duration;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

/// A server with the model `m`. Its streams have a word after 1 s and after 2 s, and their usage after 3 s. It refuses the prompt `secret`,
/// and quotes it.
async fn server() -> MockServer {
    MockServer::with_list(|request, _| {
        if request.method != Method::POST {
            let status = if request.path == "/v1/models" { 200 } else { 404 };
            return reply_json(status, &json!({"data": [{"id": "m", "owned_by": "me"}]}));
        }
        let request = request.json();
        if request["messages"][0]["content"] == "secret" {
            return reply_json(500, &json!({"error": {"message": "cannot read \"secret\""}}));
        }
        let usage = json!({"prompt_tokens": 90, "completion_tokens": 2, "prompt_tokens_details": {"cached_tokens": 80}});
        if request["stream"] != true {
            let choice = json!({"index": 0, "message": {"role": "assistant", "content": "ok"}, "finish_reason": "stop"});
            return reply_json(200, &json!({"choices": [choice], "usage": usage}));
        }
        let word = |reason: Option<&str>| json!({"choices": [{"index": 0, "delta": {"content": "ok"}, "finish_reason": reason}]});
        let events = [
            format!("data: {}\n\n", word(None)),
            format!("data: {}\n\n", word(Some("stop"))),
            format!("data: {}\n\ndata: [DONE]\n\n", json!({"choices": [], "usage": usage})),
        ];
        let body = stream::unfold(events.into_iter(), async |mut events| {
            let event = events.next()?;
            sleep(SECOND).await;
            Some((Ok(Frame::data(Bytes::from(event))), events))
        });
        let response = Response::builder().header("content-type", "text/event-stream");
        Some(response.body(Body::new(StreamBody::new(body))).unwrap())
    })
    .await
}

/// A gateway, and the node `gpu` with one slot of `server`.
async fn mesh(server: &MockServer) -> (Daemon, Daemon) {
    let gateway = steady_member("gateway", &[], "agents: false, inference: false").await;
    let url = server.url("/v1");
    let gpu = TestNode::new("gpu")
        .mesh(STEADY)
        .seed(&gateway)
        .provider(&format!("{{name: p, base_url: '{url}', parallel: 1}}"))
        .default_stop_delay()
        .start()
        .await;
    settle(&[&gateway, &gpu]).await;
    (gateway, gpu)
}

async fn send(node: &Daemon, id: &str, prompt: &str, is_stream: bool) -> Answer {
    let mut body = chat("m", prompt);
    body["stream"] = is_stream.into();
    post_with(
        &node.url(),
        CHAT,
        &body.to_string(),
        header_map(&[("x-request-id", id)]),
    )
    .await
}

/// The only request that `query` finds, when it has ended.
async fn ended(node: &Daemon, query: &str) -> RequestRecord {
    let has_ended =
        async || matches!(&node.request_records(query).await[..], [one] if !one.outcome.is_open());
    eventually("the request has ended", has_ended).await;
    node.request_records(query).await.remove(0)
}

fn seconds(millis: u32) -> u32 {
    (millis + 500) / 1_000
}

#[tokio::test(start_paused = true)]
async fn any_node_shows_the_wait_the_first_token_and_the_tokens_of_a_request() {
    let server = server().await;
    let (gateway, gpu) = mesh(&server).await;
    let second = async {
        sleep(SECOND).await;
        send(&gateway, "second", "hello", true).await
    };
    let meanwhile = async {
        sleep(2 * SECOND).await;
        let open = gpu.request_records("").await.into_iter();
        let open: Vec<_> = open.map(|it| (it.id, it.outcome.name())).collect();
        assert_eq!(
            open,
            [
                ("second".to_owned(), "waiting"),
                ("first".to_owned(), "running")
            ]
        );
    };
    let (first, ..) = tokio::join!(send(&gateway, "first", "hello", true), second, meanwhile);
    // The client has not asked for the usage, and gets nothing of the way in which the gateway has learned it.
    assert!(!String::from_utf8_lossy(&first.body).contains("usage"));
    assert_eq!(first.headers.get("trailer"), None);

    let request = ended(&gpu, "id=second").await;
    assert_eq!(
        (request.status, request.outcome),
        (Some(200), RequestOutcome::Success)
    );
    assert_eq!(
        [&request.node, &request.name, &request.path],
        ["gateway", "m", CHAT]
    );
    let times = [
        request.queue_ms,
        request.first_token_ms.unwrap(),
        request.total_ms,
    ];
    assert_eq!(times.map(seconds), [2, 3, 5]);
    let tokens = RequestTokens {
        prompt: Some(90),
        cached: Some(80),
        answer: Some(2),
    };
    assert_eq!(request.tokens, tokens);
    let last = request.attempts.last().unwrap();
    assert_eq!(
        (
            last.place().as_str(),
            last.outcome.as_ref().map(AttemptOutcome::as_str)
        ),
        ("gpu/p", Some("success"))
    );
    assert_eq!(ended(&gateway, "min_ms=4000").await.id, "second");

    for (node, id, is_stream) in [
        (&gateway, "whole", false),
        (&gpu, "local", true),
        (&gpu, "local-whole", false),
    ] {
        assert_eq!(send(node, id, "hello", is_stream).await.status, 200);
        let request = ended(&gateway, &format!("id={id}")).await;
        assert_eq!(request.tokens, tokens, "{id}");
        assert_eq!(request.first_token_ms.is_some(), is_stream, "{id}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_record_has_the_kind_of_an_error_and_not_its_text() {
    let server = server().await;
    let (gateway, gpu) = mesh(&server).await;
    send(&gateway, "good", "hello", false).await;
    for node in [&gateway, &gpu] {
        let answer = send(node, "bad", "secret", false).await;
        assert!(String::from_utf8_lossy(&answer.body).contains("secret"));
    }
    eventually("both have failed", async || {
        gateway.request_records("failed=true").await.len() == 2
    })
    .await;
    for request in gateway.request_records("failed=true").await {
        assert_eq!(request.id, "bad");
        // A gateway knows how the attempt at the node has ended, and the node how the one at its server has.
        let expected = if request.node == "gpu" {
            "server_error"
        } else {
            "unavailable"
        };
        assert_eq!(
            request.attempts[0]
                .outcome
                .as_ref()
                .map(AttemptOutcome::as_str),
            Some(expected),
            "{request:?}"
        );
    }
    let all = get(&gateway, "/v1/mesh/requests").await;
    assert!(!String::from_utf8_lossy(&all.body).contains("secret"));
}

#[tokio::test(start_paused = true)]
async fn a_mid_stream_failover_is_an_attempt_and_a_lost_node_is_named() {
    let gateway = steady_member("gateway", &[], "agents: false, inference: false").await;
    let servers = [
        Server::start(Kind::Unknown, 4).await,
        Server::start(Kind::Unknown, 4).await,
    ];
    let mut workers = vec![
        (
            "ana",
            worker("ana", &gateway, &servers[0], "parallel: 4").await,
        ),
        (
            "bob",
            worker("bob", &gateway, &servers[1], "parallel: 4").await,
        ),
    ];
    settle(&[&gateway, &workers[0].1, &workers[1].1]).await;
    let response = open(&gateway, CHAT, &chat("m", "write").to_string()).await;
    let (lost, node) = workers.remove(usize::from(servers[0].streams() == 0));
    let death = async {
        sleep(2 * SECOND).await;
        kill_and_wait(node).await;
    };
    assert!(tokio::join!(is_whole(response), death).0);

    let request = ended(&gateway, &format!("node={lost}")).await;
    assert_eq!(request.outcome, RequestOutcome::Success);
    let [first, second] = &request.attempts[..] else {
        panic!("{request:?}");
    };
    assert_eq!(
        (
            first.node.as_str(),
            first.outcome.as_ref().map(AttemptOutcome::as_str)
        ),
        (lost, Some("broke_off"))
    );
    assert_eq!(
        (
            second.node.as_str(),
            second.outcome.as_ref().map(AttemptOutcome::as_str)
        ),
        (workers[0].0, Some("success"))
    );
    assert!(second.after_tokens.is_some_and(|tokens| tokens > 0));
    assert!(steps(&request).iter().any(|step| step.name == "failover"));
    let missing = get(&gateway, "/v1/mesh/requests")
        .await
        .json::<RequestList>()
        .unwrap()
        .missing;
    assert_eq!(
        missing
            .iter()
            .map(|it| it.node.as_str())
            .collect::<Vec<_>>(),
        [lost]
    );
}

#[tokio::test(start_paused = true)]
async fn a_choice_by_cost_has_its_figures_in_the_record_and_none_in_the_explanation() {
    let gateway = steady_member("gateway", &[], "agents: false, inference: false").await;
    let servers = [
        Server::start(Kind::Unknown, 4).await,
        Server::start(Kind::Unknown, 4).await,
    ];
    let ana = worker("ana", &gateway, &servers[0], "parallel: 4").await;
    let bob = worker("bob", &gateway, &servers[1], "parallel: 4").await;
    settle(&[&gateway, &ana, &bob]).await;
    let body = chat("m", &format!("greet {}", "the same words ".repeat(4_000))).to_string();
    let mut reasons = Vec::new();
    for id in ["miss", "hit"] {
        let mut headers = header_map(&[("x-astromesh-explain", "1")]);
        headers.extend(header_map(&[("x-request-id", id)]));
        let answer = post_with(&gateway.url(), CHAT, &body, headers).await;
        let explanation = answer.headers["x-astromesh-explain"].to_str().unwrap();
        let explanation = percent_encoding::percent_decode_str(explanation)
            .decode_utf8()
            .unwrap();
        assert!(!explanation.contains("bytes"), "{explanation}");
        let choices: serde_json::Value = serde_json::from_str(&explanation).unwrap();
        reasons.push(choices[0]["reason"].as_str().unwrap().to_owned());
    }
    assert_eq!(reasons[0], reasons[1]);

    let mut cached = Vec::new();
    for id in ["miss", "hit"] {
        let mut request = ended(&gateway, &format!("id={id}")).await;
        let costs = request.attempts.remove(0).node_choice.unwrap().costs;
        assert!(costs[0].seconds <= costs[1].seconds, "{costs:?}");
        cached.push([0, 1].map(|rank| costs[rank].cached_bytes > 50_000));
    }
    assert_eq!(cached, [[false, false], [true, false]]);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_leaves_has_abandoned_its_request() {
    let server = server().await;
    let (gateway, _gpu) = mesh(&server).await;
    drop(open(&gateway, CHAT, &chat("m", "hello").to_string()).await);
    assert_eq!(ended(&gateway, "").await.outcome, RequestOutcome::Abandoned);
}

#[tokio::test(start_paused = true)]
async fn forget_deletes_the_records_of_a_client_on_all_nodes() {
    let ana = steady_member("ana", &[], "").await;
    let bob = steady_member("bob", &[&ana], "").await;
    settle(&[&ana, &bob]).await;
    run(&ana, "echo", "hi").await;
    let request = ended(&bob, "name=echo").await;
    assert_eq!(
        (request.kind, request.client.as_str()),
        (Some(ServiceKind::Agent), "machine:ana")
    );
    run(&bob, "echo", "hi").await;

    let body = json!({"client": "machine:ana"}).to_string();
    assert_eq!(post(&bob, "/v1/mesh/deletion", &body).await.status, 200);
    assert_eq!(ended(&ana, "").await.client, "machine:bob");
    // What the client does afterwards is recorded again.
    run(&ana, "echo", "hi").await;
    assert_eq!(ended(&bob, "client=machine:ana").await.node, "ana");
}

#[tokio::test(start_paused = true)]
async fn without_a_key_a_caller_on_another_machine_sees_no_records() {
    let node = TestNode::new("solo").in_mesh().start().await;
    let id = "<img src=x onerror=alert(1)>";
    let headers = header_map(&[("x-request-id", id)]);
    post_with(
        &node.url(),
        "/v1/agents/echo/run",
        r#"{"query": "hi"}"#,
        headers,
    )
    .await;
    let id = ended(&node, "").await.id;
    let escaped = percent_encoding::utf8_percent_encode(&id, percent_encoding::NON_ALPHANUMERIC);
    let paths = [
        "/v1/mesh/requests".to_owned(),
        "/?view=requests".to_owned(),
        format!("/?request={escaped}"),
    ];
    for path in paths {
        let local = node.get_text(&path).await;
        assert!(local.contains("machine:solo"), "{path}: {local}");
        assert!(path.starts_with("/v1") || !local.contains("<img"), "{path}");

        let request = Request::get(&path).header("x-forwarded-for", "10.0.0.7");
        let answer = client()
            .send_request(&node.url(), request.body(empty()).unwrap())
            .await
            .unwrap();
        let remote = String::from_utf8(answer.body).unwrap();
        assert!(
            remote.contains("only programs on its own machine"),
            "{path}: {remote}"
        );
        assert!(!remote.contains("machine:solo"), "{path}");
    }
    for query in ["limit=0", "min_ms=soon", "colour=red"] {
        assert_eq!(
            get(&node, &format!("/v1/mesh/requests?{query}"))
                .await
                .status,
            400
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_open_node_with_a_key_shows_no_records_to_a_caller_on_another_machine() {
    let key = maia::key::Key::generate().expose();
    let variables = [("ASTROMESH_KEY", key.as_str()), ("ASTROMESH_OPEN", "true")];
    let node = TestNode::new("solo")
        .in_mesh()
        .variables(&variables)
        .default_stop_delay()
        .start()
        .await;
    assert_eq!(get(&node, "/v1/mesh/requests").await.status, 200);

    let request = Request::get("/v1/mesh/requests").header("x-forwarded-for", "10.0.0.7");
    let request = request.body(empty()).unwrap();
    let answer = client().send_request(&node.url(), request).await.unwrap();
    assert_eq!(answer.status, 403, "{}", answer.detail());
}

#[test]
fn the_time_of_a_failed_attempt_is_its_own() {
    let attempts =
        json!([{"node": "gpu-1", "outcome": "unavailable"}, {"node": "gpu-2", "start_ms": 6_000}]);
    for (first_token_ms, expected) in [
        (Some(6_200), ("first token", Some(200))),
        (None, ("running", Some(1_000))),
    ] {
        let record = json!({"status": 200, "first_token_ms": first_token_ms, "total_ms": 7_000, "attempts": attempts});
        let steps = steps(&serde_json::from_value(record).unwrap());
        let times: Vec<_> = steps
            .iter()
            .map(|step| (step.name, step.duration_ms))
            .collect();
        assert_eq!(times[..2], [("attempt", Some(6_000)), expected]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_waits_for_its_cache_keeps_that_reason() {
    let gateway = steady_member("gateway", &[], "agents: false, inference: false").await;
    let servers = [
        Server::start(Kind::Unknown, 1).await,
        Server::start(Kind::Unknown, 1).await,
    ];
    let ana = worker("ana", &gateway, &servers[0], "parallel: 1").await;
    let bob = worker("bob", &gateway, &servers[1], "parallel: 1").await;
    settle(&[&gateway, &ana, &bob]).await;
    let prompt = format!("greet {}", "the same words ".repeat(8_000));
    send(&gateway, "first", &prompt, true).await;
    let mut body = chat("m", &prompt);
    let mut next_turn = || {
        let turn = ["assistant", "user"].map(|role| json!({"role": role, "content": "greet"}));
        body["messages"].as_array_mut().unwrap().extend(turn);
        body.to_string()
    };
    let busy = open(&gateway, CHAT, &next_turn()).await;
    post_with(
        &gateway.url(),
        CHAT,
        &next_turn(),
        header_map(&[("x-request-id", "waits")]),
    )
    .await;
    drop(busy);
    let request = ended(&gateway, "id=waits").await;
    let choice = request
        .attempts
        .last()
        .unwrap()
        .node_choice
        .as_ref()
        .unwrap();
    assert!(
        request.attempts[0].is_declined() && choice.reason.contains("cache"),
        "{request:?}"
    );
}
