//! What the commands say about an agent and a model whose requests fail.

use crate::stage::{FakeDaemon, http, json, member, seen_by_gateway, status_json};
use astromesh_core::api::{MemberStatus, ServerList};
use astromesh_core::report::health::{assess, summarize};
use serde_json::{Value, from_value, json};

/// A gateway that has these reports: of `billing` on `w1`, and of the model `big` on `w2`.
fn daemon(billing: &Value, big: &Value) -> FakeDaemon {
    let model = |id| json!({"id": id, "object": "model", "type": "model", "created": 0, "created_at": "", "owned_by": "", "display_name": id});
    let latency = json!({"p50_ms": 250, "p95_ms": 250, "histogram": [[250, 9]]});
    let coder =
        json!({"name": "coder", "health": {"traffic": {"requests": 9, "latency": latency}}});
    let servers = json!({"nodes": [
        {"node": "w1", "node_id": "id-of-w1", "agents": [{"name": "billing", "health": billing}, coder]},
        {"node": "w2", "node_id": "id-of-w2", "agents": [coder], "models": [
            {"name": "vllm", "models": [model("big"), model("small")], "health": {"big": big}},
        ]},
    ]});
    let servers: ServerList = from_value(servers).expect("a list");
    let unreachable = |name| MemberStatus {
        url: "http://127.0.0.1:1".to_owned(),
        ..member(name)
    };
    let mut status = seen_by_gateway(vec![unreachable("w1"), unreachable("w2")]);
    let mesh = status.mesh.as_mut().expect("a mesh");
    let health = assess(&servers.nodes, &[], Some(mesh));
    mesh.health = Some(summarize(&health));
    FakeDaemon::new(move |call| {
        let body = match call {
            "GET /v1/mesh/health" => json(&health),
            "GET /v1/mesh/servers" => json(&servers),
            "GET /v1/agents" => json(&json!({"agents": [{"name": "coder"}]})),
            "GET /readyz" => json(&json!({"ready": true, "status": "ready", "conditions": []})),
            _ => status_json(&status),
        };
        http(200, &body)
    })
}

fn report(state: &str) -> Value {
    json!({"state": state, "reason": "HTTP 500: no\u{1b} disk", "traffic": {"requests": 60, "errors": 60}})
}

const BILLING: &str = "agent billing is down: requests fail on w1 (HTTP 500: no\\u001b disk)";

#[test]
fn agents_list_shows_the_state_the_errors_and_the_reason() {
    let daemon = daemon(&report("failing"), &json!({}));
    let expected = format!(
        "\
AGENT    STATE    HEALTHY  REQUESTS  ERRORS     P50  NODES
billing  down         0/1        60      60       -  w1 (failing)
coder    healthy      2/2        18       0  250 ms  w1, w2

! {BILLING}

As {} sees it
",
        daemon.url()
    );
    for line in ["agents list", "agents"] {
        assert_eq!(daemon.run_cli(line).stdout, expected);
    }
}

#[test]
fn models_shows_the_health_of_each_model_of_a_server() {
    let daemon = daemon(&json!({}), &report("degraded"));
    let expected = "\
MODEL  STATE     HEALTHY  REQUESTS  ERRORS  SERVERS
big    degraded      0/1        60      60  w2/vllm (degraded)
small  healthy       1/1         -       -  w2/vllm

! model big is degraded: some requests fail on w2/vllm (HTTP 500: no\\u001b disk)
";
    for line in ["models", "models list"] {
        let output = daemon.run_cli(line);
        assert!(output.stdout.starts_with(expected), "{output:?}");
    }
}

#[test]
fn the_status_the_node_and_doctor_name_the_failing_agent() {
    let daemon = daemon(&report("failing"), &json!({}));
    let status = daemon.run_cli("mesh status").stdout;
    let expected = format!("Agents    1 healthy, 1 down\nModels    2 healthy\n\n! {BILLING}\n");
    assert!(status.ends_with(&expected), "{status}");
    let node = daemon.run_cli("mesh nodes w1").stdout;
    assert!(
        node.contains("billing: 0 requests running; failing (HTTP 500"),
        "{node}"
    );
    let doctor = daemon.run_cli("doctor").stdout;
    let lines: Vec<_> = doctor.lines().filter(|it| it.contains("billing")).collect();
    assert_eq!(lines, [format!("!   agents       {BILLING}")]);
}

#[test]
fn check_fails_only_while_all_replicas_fail() {
    let (healthy, failing) = (json!({}), report("failing"));
    for (billing, big, expected) in [
        (
            &failing,
            &healthy,
            "astromeshctl: all replicas of agent billing fail\n",
        ),
        (
            &healthy,
            &failing,
            "astromeshctl: all replicas of model big fail\n",
        ),
        (&report("degraded"), &healthy, ""),
        (&report("unknown"), &healthy, ""),
    ] {
        let output = daemon(billing, big).run_cli("mesh status --check");
        let code = if expected.is_empty() { 0 } else { 4 };
        assert_eq!((output.code, output.stderr.as_str()), (code, expected));
    }
}
