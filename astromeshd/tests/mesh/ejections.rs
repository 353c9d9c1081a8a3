//! Status, metrics and readiness when nodes fail, die or cannot be reached.

use crate::support::{
    QUICK, Reports, TestNode, alive, client, eventually, get, kill_and_wait, member, run,
    wait_for_members,
};
use astromesh_core::api::{AgentStatus, MemberStatus, SystemStatus};
use astromeshd::Daemon;
use hyper::Method;
use lab::ok_if;
use lab::servers::scripted::{MockServer, reply};
use maia::{Host, Url};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const GATEWAY: &str = "agents: false, inference: false";

/// Starts a worker with the agent `served`, which runs on `server`.
async fn worker(name: &str, gateway: &Daemon, server: &MockServer) -> Daemon {
    let agent = format!("http: {{url: \"http://{}/ask\"}}", server.address);
    TestNode::new(name)
        .mesh(QUICK)
        .seed(gateway)
        .agent("served", &agent)
        .start()
        .await
}

/// Sends requests until the gateway reports this state for the node `name`.
async fn run_until(gateway: &Daemon, name: &str, state: &str) -> MemberStatus {
    eventually(state, async || {
        for _ in 0..4 {
            run(gateway, "served", "hello").await;
        }
        let member = gateway.member_status(name).await;
        ok_if(member.routing.state.as_str() == state, member)
    })
    .await
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_status_shows_why_a_node_was_ejected() {
    let fails = Arc::new(AtomicBool::new(true));
    let does_fail = Arc::clone(&fails);
    let bad = MockServer::new(move |request, _| {
        let status = if request.method == Method::POST && does_fail.load(Ordering::Relaxed) {
            500
        } else {
            200
        };
        reply(status, "application/json", r#"{"answer":"yes"}"#)
    })
    .await;
    let good = MockServer::new(|_, _| reply(200, "application/json", r#"{"answer":"yes"}"#)).await;
    let gateway = member("gateway", &[], GATEWAY).await;
    let failing = worker("failing", &gateway, &bad).await;
    let healthy = worker("healthy", &gateway, &good).await;
    wait_for_members(&[&gateway, &failing, &healthy]).await;
    assert_eq!(
        gateway.member_status("failing").await.routing.state,
        "healthy".into()
    );

    let member = run_until(&gateway, "failing", "ejected").await;
    let reason = member.routing.reason.unwrap();
    assert!(reason.contains("requests failed: HTTP 5"), "{reason}");
    assert_eq!(
        (member.status.as_str(), member.role.as_deref()),
        ("alive", Some("test"))
    );
    assert!(member.routing.failures >= 3);
    assert_eq!(
        gateway.member_status("healthy").await.routing.state,
        "healthy".into()
    );
    let metrics = gateway.metrics().await;
    let ejected = r#"astromesh_nodes_ejected{node="failing"} 1"#;
    assert!(metrics.contains(ejected), "{metrics}");

    fails.store(false, Ordering::Relaxed);
    let member = run_until(&gateway, "failing", "healthy").await;
    assert_eq!(
        member.routing.reason,
        Some(reason),
        "the reason stays visible after recovery"
    );
    for daemon in [failing, healthy, gateway] {
        daemon.kill().await;
    }
}

/// With a firewall or a wrong address, a node can call other nodes, but they cannot call it.
#[tokio::test(start_paused = true)]
async fn an_unreachable_node_is_reported_by_itself_and_by_other_nodes() {
    let gateway = member("gateway", &[], GATEWAY).await;
    // Two rounds of two seconds pass before the alarm.
    let hidden = TestNode::new("hidden")
        .seed(&gateway)
        .advertise("http://127.0.0.77:9")
        .start()
        .await;
    eventually("the node has joined", || hidden.view().unwrap().joined).await;
    // Clients on the same machine can still reach the node.
    let local = Url::from_parts(Host::Ip(hidden.address().ip()), hidden.address().port());
    let get_from = async |url: Url, path| {
        let answer = client().send(&url, Method::GET, path, None).await;
        answer.unwrap()
    };
    let mesh_of = async |url| {
        let status: SystemStatus = get_from(url, "/v1/system/status").await.json().unwrap();
        status.mesh.unwrap()
    };
    let not_ready = async || {
        let ready = get_from(local.clone(), "/readyz").await;
        assert_eq!(ready.status, 503);
        String::from_utf8(ready.body).unwrap()
    };
    let detail = not_ready().await;
    let expected = "joined; no other node has called http://127.0.0.77:9 yet";
    assert!(detail.contains(expected), "{detail}");
    assert!(!mesh_of(local.clone()).await.unreached);
    eventually("the node knows that nobody reaches it", async || {
        mesh_of(local.clone()).await.unreached
    })
    .await;
    let detail = not_ready().await;
    let expected = "no other node has reached this one at http://127.0.0.77:9";
    assert!(detail.contains(expected), "{detail}");
    let unreachable = eventually("one node is unreachable", async || {
        let mesh = mesh_of(gateway.url()).await;
        assert!(
            !mesh.unreached,
            "a node without other members is not reported as unreached"
        );
        let [node] = mesh.unreachable.as_slice() else {
            return None;
        };
        Some(node.clone())
    })
    .await;
    assert_eq!(unreachable.name, "hidden");
    assert!(
        unreachable.reason.contains("connection refused"),
        "{unreachable:?}"
    );
    for daemon in [hidden, gateway] {
        daemon.kill().await;
    }
}

/// A common cause: the gateway runs with `--host 127.0.0.1`, and a worker on the same machine runs without it.
#[tokio::test(start_paused = true)]
async fn a_node_is_not_ready_if_all_other_nodes_are_on_loopback() {
    let gateway = member("gateway", &[], GATEWAY).await;
    let worker = TestNode::new("worker")
        .mesh(QUICK)
        .seed(&gateway)
        .advertise("http://192.0.2.7:8000")
        .start()
        .await;
    eventually("the node has joined", || worker.view().unwrap().joined).await;
    let local = Url::from_parts(Host::Ip(worker.address().ip()), worker.address().port());
    eventually("the node says why it is not ready", async || {
        let ready = client().send(&local, Method::GET, "/readyz", None).await;
        let ready = ready.unwrap();
        let detail = String::from_utf8(ready.body).unwrap();
        ok_if(
            ready.status == 503 && detail.contains("the other nodes are on loopback"),
            detail,
        )
    })
    .await;
    for daemon in [worker, gateway] {
        daemon.kill().await;
    }
}

/// The Debian package listens on 127.0.0.1 until its configuration is changed.
#[tokio::test(start_paused = true)]
async fn a_node_on_loopback_says_why_other_machines_reject_it() {
    let remote = TestNode::new("remote")
        .mesh(QUICK)
        .advertise("http://192.0.2.7:8000")
        .start()
        .await;
    let seed = remote.address();
    let local = TestNode::new("local")
        .mesh(QUICK)
        .seed_url(format!("http://{seed}"))
        .start()
        .await;
    let expected = format!("other machines cannot call this node at {}", local.url());
    eventually("the node says why it is not ready", async || {
        let ready = get(&local, "/readyz").await;
        let detail = String::from_utf8(ready.body).unwrap();
        ok_if(ready.status == 503 && detail.contains(&expected), detail)
    })
    .await;
    for daemon in [local, remote] {
        daemon.kill().await;
    }
}

/// After 404 a client would not retry, and an operator would think that the agent was removed.
#[tokio::test(start_paused = true)]
async fn an_agent_whose_only_node_is_dead_is_unavailable_and_not_unknown() {
    let server =
        MockServer::new(|_, _| reply(200, "application/json", r#"{"answer":"yes"}"#)).await;
    let gateway = member("gateway", &[], GATEWAY).await;
    let only = worker("only", &gateway, &server).await;
    wait_for_members(&[&gateway, &only]).await;
    kill_and_wait(only).await;
    eventually("the gateway is the only alive node", || {
        alive(&gateway) == 1
    })
    .await;
    eventually("the node is dead", async || {
        gateway.member_status("only").await.status.as_str() == "dead"
    })
    .await;
    let answer = run(&gateway, "served", "hello").await;
    assert_eq!(answer.status, 503);
    let detail = answer.detail();
    assert!(detail.contains("(only: dead for "), "{detail}");
    assert!(answer.headers.contains_key("retry-after"));
    let agent: AgentStatus = get(&gateway, "/v1/agents/served").await.json().unwrap();
    assert_eq!(agent.nodes[0].status.as_str(), "dead");
    assert_eq!(run(&gateway, "unknown", "hello").await.status, 404);
    gateway.kill().await;
}
