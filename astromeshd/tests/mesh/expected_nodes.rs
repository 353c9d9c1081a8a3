//! The settings `expected_nodes` and `lease_duration`: how soon the leader moves, and what operators see if the number is wrong.

use crate::support::{TestNode, eventually, get, kill_and_wait, wait_for_members};
use astromesh_core::api::SystemStatus;
use astromesh_core::report::mesh_summary::{self, Severity};
use astromeshd::Daemon;
use lab::within;
use std::time::Duration;

async fn start(count: usize, settings: &str) -> Vec<Daemon> {
    let mut nodes: Vec<Daemon> = Vec::new();
    for number in 0..count {
        let node = TestNode::new(&format!("n{number}"))
            .mesh(settings)
            .seed_urls(nodes.first().map(Daemon::url));
        nodes.push(node.start().await);
    }
    wait_for_members(&nodes.iter().collect::<Vec<_>>()).await;
    nodes
}

fn has_lease(node: &Daemon) -> bool {
    node.view().unwrap().lease().is_some()
}

#[tokio::test(start_paused = true)]
async fn with_a_lease_of_one_second_a_killed_leader_is_replaced_within_two() {
    let mut nodes = start(3, "expected_nodes: 3, lease_duration: 1").await;
    within(Duration::from_secs(30), "a node has a lease", async || {
        nodes.iter().any(has_lease)
    })
    .await;
    let leader = nodes.iter().position(has_lease).unwrap();
    kill_and_wait(nodes.remove(leader)).await;
    within(Duration::from_secs(2), "another one has it", async || {
        nodes.iter().any(has_lease)
    })
    .await;
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_number_that_does_not_fit_is_a_problem_and_an_event() {
    for (count, expected, kind, severity) in [
        (2, 1, "too_many_members", Severity::Error),
        (2, 5, "no_majority", Severity::Error),
        (2, 3, "no_spare_member", Severity::Warning),
    ] {
        let settings = format!("gossip_interval: 0.2, expected_nodes: {expected}");
        let nodes = start(count, &settings).await;
        eventually(kind, || {
            !nodes[0].view().unwrap().quorum_problems().is_empty()
        })
        .await;
        let status = get(&nodes[0], "/v1/system/status").await;
        let mesh = status.json::<SystemStatus>().unwrap().mesh.unwrap();
        assert_eq!(mesh.quorum_problems[0].kind, kind);
        let [problem] = &mesh_summary::problems(&mesh)[..] else {
            panic!("{mesh:?}")
        };
        assert_eq!(problem.severity, severity);
        let text = format!("expected_nodes is {expected}");
        assert!(problem.text.starts_with(&text), "{}", problem.text);
        let history = get(&nodes[0], "/v1/mesh/history").await;
        let history: serde_json::Value = history.json().unwrap();
        let mut events = history["events"].as_array().unwrap().iter();
        assert!(events.any(|event| event["type"] == "quorum"), "{history}");
        for node in nodes {
            node.stop().await;
        }
    }
}
