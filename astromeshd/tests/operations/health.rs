//! One model of health: all nodes and all views say the same about an agent or a model whose requests fail.

use crate::support::agent_nodes::{agent_worker, gateway, http_agent};
use crate::support::provider_node::{self, KEY, openai};
use crate::support::{
    CHAT, Reports, STEADY, TestNode, eventually, get, kill_and_wait, member, open, post, run,
    settle, steady_member,
};
use astromesh_core::api::{
    History, MeshHealth, ReplicaState, ServiceHealth, ServiceKind, ServiceState,
};
use astromesh_core::report::mesh_summary::{Problem, problems, shown_status, tally};
use astromeshd::Daemon;
use hyper::Method;
use lab::ok_if;
use lab::servers::raw::{self, Mock, Step, answer};
use lab::servers::scripted::{MockServer, reply, reply_json};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;
use tokio::time::sleep;

/// A gateway, and a worker with the agents `billing` and `coder`. The server of `billing` passes its health check.
struct Mesh {
    gateway: Daemon,
    worker: Daemon,
    /// The status with which `billing` answers each run.
    status: Arc<AtomicU16>,
    _server: MockServer,
}

impl Mesh {
    async fn start(status: u16) -> Self {
        let status = Arc::new(AtomicU16::new(status));
        let billing = Arc::clone(&status);
        let server = MockServer::new(move |request, _| match billing.load(Ordering::Relaxed) {
            200 => reply_json(200, &json!({"answer": "fine"})),
            status if request.method == Method::POST && request.path == "/billing" => {
                reply_json(status, &json!({"detail": "no <b>database"}))
            }
            _ => reply_json(200, &json!({"answer": "fine"})),
        })
        .await;
        let agents = [
            ("billing", http_agent(&server, "/billing", "")),
            ("coder", http_agent(&server, "/coder", "")),
        ];
        let gateway = gateway().await;
        let worker = agent_worker("worker", Some(&gateway), &agents).await;
        settle(&[&gateway, &worker]).await;
        Self {
            gateway,
            worker,
            status,
            _server: server,
        }
    }

    async fn run_billing(&self, count: usize) {
        for _ in 0..count {
            let status = run(&self.gateway, "billing", "hi").await.status;
            assert_eq!(status, self.status.load(Ordering::Relaxed));
        }
    }
}

/// Waits until `node` knows a service with this name for which `is_expected` holds.
async fn service(
    node: &Daemon,
    name: &str,
    is_expected: impl Fn(&ServiceHealth) -> bool,
) -> ServiceHealth {
    eventually(name, async || {
        let health = node.health().await;
        let mut services = health.services.iter();
        let found = services.find(|service| service.name == name && is_expected(service));
        found.cloned().ok_or(health)
    })
    .await
}

/// The types of the events about the agent `billing`.
async fn billing_events(node: &Daemon) -> Vec<String> {
    let history: History = get(node, "/v1/mesh/history").await.json().unwrap();
    let events = history.events.into_iter();
    let events = events.filter(|event| event.agent.as_deref() == Some("billing"));
    events.map(|event| event.kind.to_string()).collect()
}

async fn wait_for_events(node: &Daemon, expected: &[&str]) {
    eventually("the events are there", async || {
        let events = billing_events(node).await;
        ok_if(events == expected, events)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn each_node_and_each_view_names_the_agent_that_fails_and_why() {
    let mesh = Mesh::start(500).await;
    let other = steady_member("other", &[&mesh.gateway], "agents: false").await;
    settle(&[&mesh.gateway, &mesh.worker, &other]).await;
    mesh.run_billing(20).await;
    assert_eq!(run(&mesh.gateway, "coder", "hi").await.status, 200);
    for node in [&mesh.gateway, &mesh.worker, &other] {
        let billing = service(node, "billing", |it| it.traffic.errors == 20).await;
        assert!(billing.is_failing(), "{billing:?}");
        let error = &billing.replicas[0].last_errors[0];
        assert_eq!(
            (&*error.message, error.count),
            ("HTTP 500: no <b>database", 20)
        );
        let coder = service(node, "coder", |it| it.traffic.requests == 1).await;
        assert_eq!(
            (coder.state, coder.traffic.errors),
            (ServiceState::Healthy, 0)
        );
        wait_for_events(node, &["failing"]).await;

        let status = node.mesh_status().await;
        let current = problems(&status).into_iter().filter(Problem::is_current);
        assert_eq!(
            current.map(|problem| problem.text).collect::<Vec<_>>(),
            ["agent billing is down: requests fail on worker (HTTP 500: no <b>database)"]
        );
        assert!(
            status
                .members
                .iter()
                .all(|it| shown_status(it).as_str() == "alive")
        );

        let state = r#"astromesh_service_state{type="agent",name="billing",state="down"} 1"#;
        assert!(node.metrics().await.contains(state));
        for path in ["/", "/?view=agents", "/?agent=billing", "/?node=worker"] {
            let page = node.get_text(path).await;
            assert!(
                page.contains("HTTP 500: no &#60;b&#62;database"),
                "{path}: {page}"
            );
        }
    }
    let errors = r#"astromesh_replica_errors_total{type="agent",name="billing",provider=""} 20"#;
    assert!(mesh.worker.metrics().await.contains(errors));
}

/// A script that checks the mesh right after its own test requests must not get the list from before them.
#[tokio::test(start_paused = true)]
async fn the_gateway_that_got_the_errors_knows_at_once() {
    let mesh = Mesh::start(500).await;
    mesh.run_billing(5).await;
    let unhealthy = mesh.gateway.mesh_status().await.health.unwrap().unhealthy;
    assert!(
        unhealthy.iter().any(ServiceHealth::is_failing),
        "{unhealthy:?}"
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_failure_expires_without_requests_and_only_a_success_is_a_recovery() {
    let mesh = Mesh::start(500).await;
    mesh.run_billing(20).await;
    wait_for_events(&mesh.gateway, &["failing"]).await;
    mesh.status.store(200, Ordering::Relaxed);
    sleep(Duration::from_secs(55)).await;
    service(&mesh.gateway, "billing", |it| {
        it.state == ServiceState::Unknown
    })
    .await;
    sleep(Duration::from_secs(60)).await;
    let notes = problems(&mesh.gateway.mesh_status().await);
    assert!(!notes.iter().any(Problem::is_current), "{notes:?}");
    let history: History = get(&mesh.gateway, "/v1/mesh/history").await.json().unwrap();
    let texts = history.events.into_iter().map(|event| event.message);
    for text in texts.chain(notes.into_iter().map(|note| note.text)) {
        assert!(!text.contains("again"), "{text}");
    }

    mesh.run_billing(1).await;
    wait_for_events(&mesh.gateway, &["failing", "recovered"]).await;
    service(&mesh.gateway, "billing", |it| {
        it.state == ServiceState::Healthy
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn only_errors_that_no_client_causes_count_against_an_agent() {
    for (status, expected) in [(400, 0), (429, 0), (401, 4), (404, 4)] {
        let mesh = Mesh::start(status).await;
        mesh.run_billing(4).await;
        let billing = service(&mesh.worker, "billing", |it| it.traffic.requests == 4).await;
        let found = (billing.traffic.errors, billing.is_failing());
        assert_eq!(found, (expected, expected > 0), "{status}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_ends_with_an_error_has_failed() {
    let events = "data: {\"delta\":\"a\"}\n\ndata: {\"detail\":\"out of memory\"}\n\n";
    let server = MockServer::new(move |_, _| reply(200, "text/event-stream", events)).await;
    let node = agent_worker("solo", None, &[("coder", http_agent(&server, "/", ""))]).await;
    for _ in 0..3 {
        assert_eq!(run(&node, "coder", "hi").await.status, 200);
    }
    let coder = service(&node, "coder", ServiceHealth::is_failing).await;
    assert!(coder.reason.unwrap().contains("out of memory"));
}

#[tokio::test(start_paused = true)]
async fn each_model_of_a_server_has_its_own_state_and_traffic() {
    let server = Mock::with(&["bad", "good:latest", "idle"]).await;
    let node = provider_node::node(&[openai("p", &server)], &[KEY]).await;
    let ask = async |model: &str| {
        let body = json!({"model": model, "messages": []}).to_string();
        post(&node, CHAT, &body).await.status
    };
    let usage = json!({"prompt_tokens": 100, "prompt_tokens_details": {"cached_tokens": 75}});
    let completion = json!({"choices": [], "usage": usage}).to_string();
    let slowly = Step::Wait(Duration::from_millis(380));
    server.respond_with(vec![slowly, answer(200, &completion)]);
    assert_eq!(ask("good").await, 200);
    server.respond_with(vec![answer(500, r#"{"error":{"message":"CUDA error"}}"#)]);
    for _ in 0..3 {
        assert_eq!(ask("bad").await, 500);
    }

    let health = node.health().await;
    let model = |name| health.service(ServiceKind::Model, name).unwrap();
    let (bad, good, idle) = (model("bad"), model("good:latest"), model("idle"));
    assert!(bad.is_failing() && bad.reason.as_ref().unwrap().contains("CUDA error"));
    assert_eq!([good.state, idle.state], [ServiceState::Healthy; 2]);
    assert_eq!([bad, good, idle].map(|it| it.traffic.requests), [3, 1, 0]);
    assert_eq!(good.traffic.cached_share(), Some(0.75));
    assert_eq!(good.traffic.latency.as_ref().unwrap().p50_ms, 400);
}

#[tokio::test(start_paused = true)]
async fn a_model_has_the_slots_of_its_servers_and_the_queue_of_the_gateway() {
    let (gateway, server) = (gateway().await, Mock::with(&["m"]).await);
    server.respond_with(vec![raw::stream(), Step::Hang]);
    let mut nodes = Vec::new();
    for name in ["one", "two"] {
        let address = server.address;
        let node = TestNode::new(name)
            .mesh(STEADY)
            .seed(&gateway)
            .provider(&format!(
                "{{name: p, base_url: 'http://{address}/v1', parallel: 1}}"
            ))
            .default_stop_delay();
        nodes.push(node.start().await);
    }
    settle(&[&gateway, &nodes[0], &nodes[1]]).await;
    let body = json!({"model": "m", "messages": [], "stream": true}).to_string();
    let request = || open(&gateway, CHAT, &body);
    let _running = [request().await, request().await];
    let waiting = async {
        let _responses = tokio::join!(request(), request(), request());
        std::future::pending::<()>().await;
    };
    let is_full =
        |it: &ServiceHealth| (it.slots, it.slots_used, it.queued_requests) == (Some(2), 2, 3);
    tokio::select! {
        () = waiting => {}
        _ = service(&nodes[0], "m", is_full) => {}
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_node_and_its_only_agent_stay_listed_until_it_is_forgotten() {
    let gateway = member("gateway", &[], "agents: false, inference: false").await;
    let worker = member("worker", &[&gateway], "inference: false").await;
    settle(&[&gateway, &worker]).await;
    kill_and_wait(worker).await;
    sleep(Duration::from_secs(90)).await;
    let status = gateway.mesh_status().await;
    assert_eq!(status.members.len(), 1);
    assert_eq!(tally(&status), "2 nodes: 1 alive, 0 suspect, 1 dead");
    let echo = service(&gateway, "echo", |it| it.state == ServiceState::Down).await;
    assert_eq!(echo.replicas[0].state, ReplicaState::Unreachable);
    assert!(!echo.is_failing(), "it blocks no upgrade");

    let request = json!({"node_id": status.departed[0].node_id}).to_string();
    assert_eq!(
        post(&gateway, "/v1/mesh/forget", &request).await.status,
        200
    );
    assert_eq!(
        tally(&gateway.mesh_status().await),
        "1 node: 1 alive, 0 suspect, 0 dead"
    );
    assert_eq!(gateway.health().await, MeshHealth::default());
}
