//! Each attempt has one outcome, which is known when its body has ended. Health, the metrics, the log and the explanation agree on it.

use crate::program;
use crate::support::agent_nodes::{agent_worker, gateway, http_agent, wait_for_replicas};
use crate::support::{
    Reports, TestNode, eventually, node_that_ran, open, post_with, run, run_in_session, start_node,
    steady_member,
};
use astromesh_core::api::{AttemptOutcome, ChoiceReason, EXPLAIN_HEADER};
use astromesh_core::http::{Body, BoxError};
use astromeshd::Daemon;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Bytes, Frame};
use hyper::header::HeaderValue;
use hyper::{HeaderMap, Method, Response};
use lab::servers::scripted::{MockServer, reply_json};
use lab::{DaemonProcess, ok_if};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const RUN: &str = "/v1/agents/coder/run";
const ANSWER: &str = "data: {\"answer\":\"finished\"}\n\ndata: [DONE]\n\n";
const ERROR: &str = "data: {\"detail\":\"no database\"}\n\n";

/// A server whose streams send one event, and `last` a moment later. Without `last`, they break.
async fn streaming(last: Option<&'static str>) -> MockServer {
    MockServer::new(move |request, _| {
        if request.method != Method::POST {
            return reply_json(200, &json!({}));
        }
        let events = stream::iter([Some("data: {\"delta\":\"Let me see. \"}\n\n"), last]);
        let frames = events.then(async |event| {
            sleep(Duration::from_millis(20)).await;
            let event = event.ok_or_else(|| BoxError::from("it breaks"))?;
            Ok::<_, BoxError>(Frame::data(Bytes::from(event)))
        });
        let response = Response::builder().header("content-type", "text/event-stream");
        response.body(Body::new(StreamBody::new(frames))).ok()
    })
    .await
}

/// A server that answers each run with the status that `status` returns for its query.
async fn server(status: impl Fn(&str) -> Option<u16> + Send + Sync + 'static) -> MockServer {
    MockServer::new(move |request, _| match request.method {
        Method::POST => {
            let status = status(request.json()["query"].as_str().unwrap())?;
            reply_json(status, &json!({"answer": "fine"}))
        }
        _ => reply_json(200, &json!({})),
    })
    .await
}

async fn worker(name: &str, gateway: &Daemon, server: &MockServer) -> Daemon {
    let agents = [("coder", http_agent(server, "/run", ""))];
    agent_worker(name, Some(gateway), &agents).await
}

async fn is_finished(gateway: &Daemon) -> bool {
    let response = open(gateway, RUN, r#"{"query":"hi","stream":true}"#).await;
    let body = response.into_body().collect().await;
    body.is_ok_and(|body| body.to_bytes().ends_with(ANSWER.as_bytes()))
}

/// The status of a run in a session, and the node that ran it.
async fn run_in(gateway: &Daemon, session: &str, query: &str) -> (u16, String) {
    let answer = run_in_session(gateway, "coder", session, query).await;
    let node = answer.headers["x-astromesh-routed-to"].to_str().unwrap();
    (answer.status.as_u16(), node.to_owned())
}

/// Why the gateway has ejected the node, if it has.
async fn ejection(gateway: &Daemon, name: &str) -> Option<String> {
    let routing = gateway.member_status(name).await.routing;
    routing
        .reason
        .filter(|_| routing.state.as_str() == "ejected")
}

async fn run_until_ejected(gateway: &Daemon, name: &str) {
    eventually("the replica is ejected", async || {
        run(gateway, "coder", "hi").await;
        ejection(gateway, name).await
    })
    .await;
}

async fn attempts(node: &Daemon, result: &str) -> u64 {
    let series = format!("astromesh_attempts_total{{result=\"{result}\"}}");
    node.metric_sum(&[&series]).await
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_replica_whose_streams_fail_after_the_status_200_is_ejected() {
    for (last, result, reason) in [
        (None, "broke_off", "closed the connection during a response"),
        (Some(ERROR), "error_event", "its stream ended with an error"),
    ] {
        let (good, bad) = (streaming(Some(ANSWER)).await, streaming(last).await);
        let gateway = gateway().await;
        let _good = worker("good", &gateway, &good).await;
        let bad = worker("bad", &gateway, &bad).await;
        wait_for_replicas(&gateway, "coder", 2).await;
        let mut failed = 0;
        for _ in 0..120 {
            failed += u64::from(!is_finished(&gateway).await);
        }
        assert!((5..=25).contains(&failed), "{result}: {failed}");
        let ejection = ejection(&gateway, "bad").await.unwrap();
        assert!(ejection.ends_with(reason), "{ejection}");
        for node in [&gateway, &bad] {
            assert_eq!(attempts(node, result).await, failed, "{result}");
        }
        assert_eq!(attempts(&gateway, "success").await, 120 - failed);
    }
}

#[tokio::test(start_paused = true)]
async fn clients_that_leave_their_streams_eject_nobody() {
    let (gateway, server) = (gateway().await, streaming(Some(ANSWER)).await);
    let _worker = worker("only", &gateway, &server).await;
    wait_for_replicas(&gateway, "coder", 1).await;
    for _ in 0..10 {
        drop(open(&gateway, RUN, r#"{"query":"hi","stream":true}"#).await);
    }
    eventually("the attempts have ended", async || {
        let abandoned = attempts(&gateway, "abandoned").await;
        ok_if(abandoned == 10, abandoned)
    })
    .await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(ejection(&gateway, "only").await, None);
}

#[tokio::test(start_paused = true)]
async fn an_ejected_replica_keeps_only_the_sessions_that_it_has_run() {
    let is_broken = Arc::new(AtomicBool::new(false));
    let fails = Arc::clone(&is_broken);
    let bad = server(move |_| Some(200 + 300 * u16::from(fails.load(Ordering::Relaxed)))).await;
    let (gateway, good) = (gateway().await, server(|_| Some(200)).await);
    let other = steady_member("other", &[&gateway], "agents: false").await;
    let _good = worker("good", &gateway, &good).await;
    let _bad = worker("bad", &gateway, &bad).await;
    for node in [&gateway, &other] {
        wait_for_replicas(node, "coder", 2).await;
    }
    // Only the other gateway knows these sessions.
    let mut earlier = Vec::new();
    for number in 0..20 {
        let session = format!("earlier-{number}");
        earlier.push((run_in(&other, &session, "hi").await.1, session));
    }
    is_broken.store(true, Ordering::Relaxed);
    run_until_ejected(&gateway, "bad").await;
    for number in 0..40 {
        let ran = run_in(&gateway, &format!("new-{number}"), "hi").await;
        assert_eq!(ran, (200, "good".to_owned()), "{number}");
    }
    for (node, session) in earlier {
        assert_eq!(run_in(&gateway, &session, "hi").await.1, node, "{session}");
    }
}

#[tokio::test(start_paused = true)]
async fn each_gateway_finds_a_session_that_has_avoided_an_ejected_replica() {
    let is_broken = Arc::new(AtomicBool::new(true));
    let fails = Arc::clone(&is_broken);
    let bad = server(move |_| Some(200 + 300 * u16::from(fails.load(Ordering::Relaxed)))).await;
    let (gateway, good) = (gateway().await, server(|_| Some(200)).await);
    let other = steady_member("other", &[&gateway], "agents: false").await;
    let _good = worker("good", &gateway, &good).await;
    let _bad = worker("bad", &gateway, &bad).await;
    for node in [&gateway, &other] {
        wait_for_replicas(node, "coder", 2).await;
    }
    run_until_ejected(&gateway, "bad").await;
    let sessions: Vec<_> = (0..30).map(|number| format!("new-{number}")).collect();
    for session in &sessions {
        assert_eq!(run_in(&gateway, session, "hi").await.1, "good");
    }
    is_broken.store(false, Ordering::Relaxed);
    for session in &sessions {
        assert_eq!(run_in(&other, session, "hi").await.1, "good", "{session}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_failures_of_one_session_eject_nobody() {
    let server = server(|query| Some(if query == "bad" { 500 } else { 200 })).await;
    let gateway = gateway().await;
    let _one = worker("one", &gateway, &server).await;
    let _two = worker("two", &gateway, &server).await;
    wait_for_replicas(&gateway, "coder", 2).await;
    let (_, holder) = run_in(&gateway, "stuck", "good").await;
    for _ in 0..20 {
        assert_eq!(
            run_in(&gateway, "stuck", "bad").await,
            (500, holder.clone())
        );
    }
    let mut at_holder = 0;
    for _ in 0..80 {
        at_holder += usize::from(node_that_ran(&run(&gateway, "coder", "good").await) == holder);
    }
    assert!(at_holder >= 15, "{at_holder}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_repaired_replica_does_not_wait_for_the_end_of_a_long_probe() {
    let runs_since_repair = Arc::new(AtomicUsize::new(0));
    let is_repaired = Arc::new(AtomicBool::new(false));
    let (runs, works) = (Arc::clone(&runs_since_repair), Arc::clone(&is_repaired));
    let repaired = server(move |_| {
        if !works.load(Ordering::Relaxed) {
            return Some(500);
        }
        // The first run after the repair never ends.
        (runs.fetch_add(1, Ordering::Relaxed) > 0).then_some(200)
    });
    let (gateway, good, repaired) = (gateway().await, server(|_| Some(200)).await, repaired.await);
    let _good = worker("good", &gateway, &good).await;
    let _repaired = worker("repaired", &gateway, &repaired).await;
    wait_for_replicas(&gateway, "coder", 2).await;
    run_until_ejected(&gateway, "repaired").await;
    is_repaired.store(true, Ordering::Relaxed);
    let client = async || loop {
        run(&gateway, "coder", "hi").await;
        sleep(Duration::from_millis(500)).await;
    };
    let readmission = async {
        let runs = || runs_since_repair.load(Ordering::Relaxed);
        eventually("the probe has begun", || runs() > 0).await;
        let start = Instant::now();
        let is_readmitted = async || ejection(&gateway, "repaired").await.is_none();
        eventually("it is readmitted", is_readmitted).await;
        start.elapsed()
    };
    tokio::select! {
        _ = async { tokio::join!(client(), client()) } => {}
        waited = readmission => assert!(waited < Duration::from_secs(20), "{waited:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_has_its_cause_in_the_explanation_and_the_metrics() {
    let down = [(
        "echo-2",
        format!("http: {{url: 'http://{}/'}}", lab::free_address()),
    )];
    let without_server = agent_worker("without-server", None, &down).await;
    let server = server(|_| Some(200)).await;
    let up = [("echo-2", http_agent(&server, "/run", ""))];
    let working = agent_worker("working", None, &up).await;
    let front = TestNode::new("front")
        .services("agents: false")
        .peer("a", format!("http://{}", lab::free_address()))
        .peer("b", without_server.url())
        .peer("c", working.url())
        .start()
        .await;
    let headers = HeaderMap::from_iter([(EXPLAIN_HEADER, HeaderValue::from_static("1"))]);
    let (path, body) = ("/v1/agents/echo-2/run", r#"{"query":"hi"}"#);
    let answer = post_with(&front.url(), path, body, headers).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());
    let choices = answer.headers[EXPLAIN_HEADER].to_str().unwrap();
    let choices: Vec<ChoiceReason> = serde_json::from_str(&choices.replace("%20", " ")).unwrap();
    let outcomes: Vec<_> = choices
        .iter()
        .map(|it| it.outcome.as_ref().map(AttemptOutcome::as_str))
        .collect();
    assert_eq!(outcomes, [Some("not_sent"), Some("unavailable"), None]);
    let detail = choices[1].detail.as_deref().unwrap();
    let expected = "HTTP 503 Service Unavailable: agent \"echo-2\" at ";
    assert!(detail.starts_with(expected), "{detail}");
    for (cause, expected) in [("not_sent", 1), ("unavailable", 1), ("broken", 0)] {
        let series = format!("astromesh_retries_total{{cause=\"{cause}\"}}");
        assert_eq!(front.metric_sum(&[&series]).await, expected, "{cause}");
    }
}

#[tokio::test]
async fn the_log_says_why_a_request_was_retried() {
    let working = start_node("working", "").await;
    let (address, dead) = (lab::free_address(), lab::free_address());
    let spec = format!(
        "  api: {{host: 127.0.0.1, port: {}}}\n  services: {{agents: false}}\n  peers: [{{name: a, url: 'http://{dead}'}}, {{name: b, url: '{}'}}]\n",
        address.port(),
        working.url()
    );
    let url = format!("http://{address}");
    let front = DaemonProcess::start(program(), "front", &url, &spec).await;
    let answer = front.post("/v1/agents/echo/run", r#"{"query":"hi"}"#).await;
    let id = answer.headers["x-request-id"].to_str().unwrap();
    let expected = format!("request {id} for agent \"echo\" is retried after a: ");
    let line = eventually("the retry is logged", async || {
        front.logged(&expected).pop()
    })
    .await;
    assert!(line.contains("connection refused"), "{line}");
}
