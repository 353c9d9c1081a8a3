//! Tests session affinity: all gateways send the requests of a session to the same node while that node is alive.

use crate::support;
use crate::support::{eventually, member, node_that_ran, post, post_with, wait_for_members};
use astromesh_core::api::RunAnswer;
use astromeshd::Daemon;
use serde_json::json;
use std::collections::BTreeMap;

const GATEWAY: &str = "agents: false, inference: false";

/// Starts a mesh of three workers and a gateway.
async fn mesh() -> (Vec<Daemon>, Daemon) {
    let mut workers = vec![member("worker-0", &[], "").await];
    for number in 1..3 {
        workers.push(member(&format!("worker-{number}"), &[&workers[0]], "").await);
    }
    let gateway = member("gateway", &[&workers[0]], GATEWAY).await;
    let all: Vec<&Daemon> = workers.iter().chain([&gateway]).collect();
    wait_for_members(&all).await;
    (workers, gateway)
}

/// Returns the node that ran the request, and the session id.
async fn run(gateway: &Daemon, session: Option<&str>) -> (String, String) {
    let body = json!({"query": "hi", "session_id": session}).to_string();
    let answer = post(gateway, "/v1/agents/echo/run", &body).await;
    let node = node_that_ran(&answer);
    let run: RunAnswer = answer.json().unwrap();
    (node, run.session_id)
}

async fn kill_all(daemons: impl IntoIterator<Item = Daemon>) {
    for daemon in daemons {
        daemon.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn all_gateways_route_a_generated_session_id_to_its_node() {
    let (workers, first) = mesh().await;
    let second = member("second", &[&workers[0]], GATEWAY).await;
    let all: Vec<&Daemon> = workers.iter().chain([&first, &second]).collect();
    wait_for_members(&all).await;
    for _ in 0..10 {
        let (node, session) = run(&first, None).await;
        for gateway in [&first, &second, &first] {
            assert_eq!(
                run(gateway, Some(&session)).await,
                (node.clone(), session.clone())
            );
        }
    }
    kill_all(workers.into_iter().chain([first, second])).await;
}

#[tokio::test(start_paused = true)]
async fn all_gateways_route_a_session_id_from_a_client_to_the_same_node() {
    let (workers, first) = mesh().await;
    let second = member("second", &[&workers[0]], GATEWAY).await;
    let all: Vec<&Daemon> = workers.iter().chain([&first, &second]).collect();
    wait_for_members(&all).await;
    let mut sessions = BTreeMap::<String, u32>::new();
    for number in 0..60 {
        let session = format!("client {number}");
        let (node, _) = run(&first, Some(&session)).await;
        assert_eq!(run(&second, Some(&session)).await.0, node, "{session}");
        *sessions.entry(node).or_default() += 1;
    }
    assert!(
        sessions.len() == 3 && sessions.values().all(|count| *count >= 5),
        "{sessions:?}"
    );
    first.kill().await;
    // A new gateway has seen no request of these sessions.
    let third = member("third", &[&workers[0]], GATEWAY).await;
    eventually("the third gateway sees the workers", || {
        support::alive(&third) >= 5
    })
    .await;
    for number in 0..20 {
        let session = format!("client {number}");
        assert_eq!(
            run(&third, Some(&session)).await.0,
            run(&second, Some(&session)).await.0
        );
    }
    kill_all(workers.into_iter().chain([second, third])).await;
}

#[tokio::test(start_paused = true)]
async fn sessions_stay_on_their_node_when_another_node_joins() {
    let (workers, gateway) = mesh().await;
    let mut nodes = Vec::new();
    for number in 0..30 {
        nodes.push(run(&gateway, Some(&number.to_string())).await.0);
    }
    let more = member("worker-3", &[&workers[0]], "").await;
    let all: Vec<&Daemon> = workers.iter().chain([&gateway, &more]).collect();
    wait_for_members(&all).await;
    for (number, node) in nodes.iter().enumerate() {
        assert_eq!(
            &run(&gateway, Some(&number.to_string())).await.0,
            node,
            "{number}"
        );
    }
    let mut new_sessions = BTreeMap::<String, u32>::new();
    for number in 100..160 {
        *new_sessions
            .entry(run(&gateway, Some(&number.to_string())).await.0)
            .or_default() += 1;
    }
    assert!(
        new_sessions.contains_key("worker-3"),
        "the new node gets new sessions: {new_sessions:?}"
    );
    kill_all(workers.into_iter().chain([gateway, more])).await;
}

#[tokio::test(start_paused = true)]
async fn the_sessions_of_the_only_worker_stay_when_a_second_one_joins() {
    let first = member("first", &[], "").await;
    let gateway = member("gateway", &[&first], GATEWAY).await;
    wait_for_members(&[&first, &gateway]).await;
    let sessions: Vec<_> = (0..20).map(|number| number.to_string()).collect();
    for session in &sessions {
        run(&gateway, Some(session)).await;
    }
    let second = member("second", &[&first], "").await;
    wait_for_members(&[&first, &second, &gateway]).await;
    for session in &sessions {
        assert_eq!(run(&gateway, Some(session)).await.0, "first", "{session}");
    }
    kill_all([first, second, gateway]).await;
}

#[tokio::test(start_paused = true)]
async fn only_the_sessions_of_a_killed_node_move() {
    let (mut workers, gateway) = mesh().await;
    let mut nodes = Vec::new();
    for number in 0..30 {
        nodes.push(run(&gateway, Some(&number.to_string())).await.0);
    }
    let (owner, generated) = run(&gateway, None).await;
    let index = workers
        .iter()
        .position(|worker| worker.name() == owner)
        .unwrap();
    let killed = workers.swap_remove(index);
    let name = killed.name().to_owned();
    killed.kill().await;
    let (node, session) = run(&gateway, Some(&generated)).await;
    assert!(node != name && session == generated);
    for (number, before) in nodes.iter().enumerate() {
        let (node, _) = run(&gateway, Some(&number.to_string())).await;
        assert_ne!(node, name);
        if *before != name {
            assert_eq!(node, *before, "{number}");
        }
        assert_eq!(
            run(&gateway, Some(&number.to_string())).await.0,
            node,
            "the session stays on its new node"
        );
    }
    kill_all(workers.into_iter().chain([gateway])).await;
}

#[tokio::test(start_paused = true)]
async fn a_large_request_is_routed_by_its_session_header() {
    let (workers, gateway) = mesh().await;
    let (node, _) = run(&gateway, Some("mine")).await;
    // Spaces, because all nodes share the thread of the test: while one echoes a long query, the others miss their health checks.
    let body = json!({"query": "hi", "session_id": "mine"}).to_string() + &" ".repeat(2_000_000);
    let mut headers = hyper::HeaderMap::new();
    headers.insert("x-astromesh-session", "mine".parse().unwrap());
    for _ in 0..5 {
        let answer = post_with(
            &gateway.url(),
            "/v1/agents/echo/run",
            &body,
            headers.clone(),
        )
        .await;
        assert_eq!(node_that_ran(&answer), node);
    }
    kill_all(workers.into_iter().chain([gateway])).await;
}
