use super::*;
use crate::api::{DepartedNode, QueuedRequests, ReplicaError};
use ReplicaState::{Degraded, Failing, Healthy, Unknown};
use serde_json::{Value, from_value, json};

fn member(name: &str, changes: &Value) -> MemberStatus {
    let mut member = json!({
        "node_id": name, "name": name, "url": "", "status": "alive", "since_seconds": 0, "silent_seconds": 0,
        "draining": false, "leader": false, "here": false, "services": [], "agents": [],
        "cpu_percent": 0, "memory_percent": 0, "active_requests": 0,
    });
    for (key, value) in changes.as_object().expect("an object") {
        member[key] = value.clone();
    }
    from_value(member).expect("a member")
}

/// A node with the agent `coder`.
fn node(name: &str, state: ReplicaState) -> NodeServers {
    let health = json!({"state": state, "reason": "HTTP 500", "traffic": {"requests": 5}});
    let agent = json!({"name": "coder", "parallel": 4, "active_requests": 1, "health": health});
    from_value(json!({"node": name, "node_id": name, "agents": [agent]})).expect("a list")
}

fn mesh(members: Vec<MemberStatus>) -> MeshStatus {
    MeshStatus {
        members,
        ..MeshStatus::default()
    }
}

#[test]
fn a_service_has_the_state_that_follows_from_its_replicas() {
    for (replicas, expected, is_failing) in [
        (&[Healthy, Healthy][..], ServiceState::Healthy, false),
        (&[Healthy, Unknown], ServiceState::Healthy, false),
        (&[Healthy, Failing], ServiceState::Degraded, false),
        (&[Degraded], ServiceState::Degraded, false),
        (&[Unknown, Failing], ServiceState::Degraded, false),
        (&[Unknown], ServiceState::Unknown, false),
        (&[Failing, Failing], ServiceState::Down, true),
    ] {
        let nodes = replicas.iter().zip(["a", "b"]);
        let nodes: Vec<_> = nodes.map(|(state, name)| node(name, *state)).collect();
        let service = &assess(&nodes, &[], None).services[0];
        let found = (service.state, service.is_failing());
        assert_eq!(found, (expected, is_failing), "{replicas:?}");
    }
}

#[test]
fn an_unknown_replica_counts_for_ten_minutes_after_its_last_error() {
    for (minutes, expected) in [(9, ServiceState::Unknown), (11, ServiceState::Healthy)] {
        let mut failed = node("b", Unknown);
        let report = failed.agents[0].health.as_mut().expect("a report");
        report.last_errors.push(ReplicaError {
            at: clock::unix_time().as_secs() - minutes * 60,
            count: 3,
            message: "HTTP 500".to_owned(),
        });
        let health = assess(&[node("a", Healthy), failed], &[], None);
        assert_eq!(health.services[0].state, expected, "{minutes} minutes");
    }
}

#[test]
fn the_status_of_a_node_comes_before_what_it_last_said() {
    let ejected = json!({"routing": {"state": "ejected", "failures": 5}});
    let avoided =
        json!({"routing": {"state": "ejected", "failures": 5, "ejected_for": ["agent \"x\""]}});
    for (changes, expected) in [
        (json!({"status": "dead"}), ReplicaState::Unreachable),
        (json!({"status": "suspect"}), ReplicaState::Unreachable),
        (ejected, ReplicaState::Unreachable),
        (avoided, Healthy),
        (json!({"draining": true}), ReplicaState::Drained),
    ] {
        let mesh = mesh(vec![member("a", &changes)]);
        let health = assess(&[node("a", Healthy)], &[], Some(&mesh));
        assert_eq!(health.services[0].replicas[0].state, expected, "{changes}");
    }
}

#[test]
fn a_replica_is_marked_if_it_is_avoided_for_its_own_agent() {
    for (reason, is_marked) in [("agent \"coder\": 429", true), ("agent \"x\": 429", false)] {
        let routing =
            json!({"routing": {"state": "ejected", "failures": 5, "ejected_for": [reason]}});
        let mesh = mesh(vec![member("a", &routing)]);
        let health = assess(&[node("a", Healthy)], &[], Some(&mesh));
        let avoided = &health.services[0].replicas[0].avoided;
        assert_eq!(avoided.is_some(), is_marked, "{reason}");
    }
}

#[test]
fn a_dead_node_adds_neither_slots_nor_requests() {
    let dead = json!({"status": "dead"});
    let mesh = mesh(vec![member("a", &json!({})), member("b", &dead)]);
    let service = &assess(&[node("a", Failing), node("b", Healthy)], &[], Some(&mesh)).services[0];
    assert_eq!((service.slots, service.slots_used), (Some(4), 1));
    assert_eq!(service.traffic.requests, 5);
    assert_eq!(
        text::problem(service).expect("it is down"),
        "agent coder is down: requests fail on a (HTTP 500); b cannot be reached"
    );
}

#[test]
fn a_removed_node_only_counts_for_services_without_another_replica() {
    let departed =
        json!({"node_id": "b", "name": "b", "url": "", "status": "dead", "since_seconds": 99});
    let mut mesh = mesh(vec![member("a", &json!({}))]);
    mesh.departed = vec![from_value::<DepartedNode>(departed).expect("a node")];
    let removed = node("b", Healthy);
    let state = |nodes: &[NodeServers], mesh: &MeshStatus| {
        let health = assess(nodes, &[&removed], Some(mesh));
        health.services.first().map(|service| service.state)
    };
    let replaced = [node("a", Healthy)];
    assert_eq!(state(&[], &mesh), Some(ServiceState::Down));
    assert_eq!(state(&replaced, &mesh), Some(ServiceState::Healthy));
    mesh.departed.clear();
    assert_eq!(state(&[], &mesh), None, "it was forgotten");
}

#[test]
fn the_trouble_and_the_traffic_of_one_model_are_not_those_of_its_neighbours() {
    let model = |id| json!({"id": id, "object": "", "type": "", "created": 0, "created_at": "", "owned_by": "", "display_name": ""});
    let report = json!({"state": "failing", "running": 2, "traffic": {"requests": 9}});
    let server = json!({
        "name": "ollama", "models": [model("bad"), model("idle:latest")], "health": {"bad": report},
        "trouble": "answered 500", "trouble_is_partial": true, "active_requests": 2,
    });
    let mut node: NodeServers =
        from_value(json!({"node": "a", "models": [server]})).expect("a list");
    node.queued = vec![QueuedRequests {
        kind: ServiceKind::Model,
        name: "idle".to_owned(),
        count: 3,
    }];
    let facts = |node: &NodeServers| {
        let services = assess(std::slice::from_ref(node), &[], None).services;
        let facts = services.iter().map(|it| {
            let state = it.replicas[0].state;
            (
                state,
                it.slots_used,
                it.traffic.requests,
                it.queued_requests,
            )
        });
        facts.collect::<Vec<_>>()
    };
    assert_eq!(facts(&node), [(Failing, 2, 9, 0), (Healthy, 0, 0, 3)]);
    let pauses = json!([{"model": "bad"}, {"model": "idle"}]);
    let mut stalled = node.clone();
    stalled.models[0].pauses = from_value(pauses).expect("pauses");
    let states = facts(&stalled).into_iter().map(|(state, ..)| state);
    assert!(states.eq([Failing, ReplicaState::Unavailable]));
    node.models[0].trouble_is_partial = false;
    assert_eq!(facts(&node)[1].0, ReplicaState::Unavailable);
}

#[test]
fn requests_that_change_no_state_do_not_change_what_a_node_publishes() {
    let mut used = node("a", Healthy);
    used.agents[0].health.as_mut().expect("a report").reason = None;
    let mut unused = used.clone();
    unused.agents[0].health = None;
    assert_eq!(used.without_load(), unused.clone().without_load());
    assert_ne!(node("a", Failing).without_load(), unused.without_load());
}
