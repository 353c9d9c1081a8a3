//! The mesh converges after a network partition, without intervention.

use maia::sim::Sim;
use maia::view::Status::{Dead, Left};
use maia::{Command, Config};
use std::time::Duration;
use wait::search_size;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Three gossip intervals. Within this time after a partition, all nodes must see each other as alive.
const THREE_ROUNDS: Duration = secs(6);

fn mesh_of_eight(seed: u64) -> Sim {
    let mut mesh = Sim::new(seed, &["n0", "n1", "n2", "n3", "n4", "n5", "n6", "n7"]);
    mesh.run_for(secs(20));
    assert!(mesh.is_whole());
    mesh
}

/// The partition lasts longer than dead members stay in the member list.
#[test]
fn a_two_minute_partition_heals_within_three_rounds() {
    for seed in 0..20 {
        let mut mesh = mesh_of_eight(seed);
        mesh.split(&["n4", "n5", "n6", "n7"]);
        mesh.run_for(secs(120));
        assert_eq!(mesh.belief("n0", "n7"), None, "n7 is still listed");
        mesh.heal();
        let took = mesh.run_until(THREE_ROUNDS, all_alive);
        assert!(took.is_some(), "seed {seed}");
        assert!(
            mesh.run_until(secs(20), Sim::is_whole).is_some(),
            "seed {seed}: no common leader"
        );
    }
}

/// The seed crashes before the partition and does not return.
#[test]
fn a_ten_minute_partition_heals_without_the_seed() {
    for seed in 0..search_size(2, 10) {
        let mut mesh = mesh_of_eight(seed);
        mesh.crash("n0");
        mesh.run_for(secs(120));
        mesh.split(&["n4", "n5", "n6", "n7"]);
        mesh.run_for(secs(600));
        mesh.heal();
        assert!(
            mesh.run_until(THREE_ROUNDS, all_alive).is_some(),
            "seed {seed}"
        );
    }
}

#[test]
fn an_isolated_node_returns_within_three_rounds() {
    for seed in 0..20 {
        let mut mesh = mesh_of_eight(seed);
        mesh.isolate("n5");
        mesh.run_for(secs(120));
        mesh.heal();
        assert!(
            mesh.run_until(THREE_ROUNDS, all_alive).is_some(),
            "seed {seed}"
        );
    }
}

#[test]
fn each_side_of_a_partition_has_a_leader_and_the_healed_mesh_has_one() {
    let mut mesh = mesh_of_eight(3);
    mesh.split(&["n4", "n5", "n6", "n7"]);
    mesh.run_for(secs(60));
    assert_eq!(mesh.leader("n0"), Some("n3"));
    assert_eq!(mesh.leader("n4"), Some("n7"));
    mesh.heal();
    let agree = |mesh: &Sim| (0..8).all(|n| mesh.leader(&format!("n{n}")) == Some("n7"));
    assert!(mesh.run_until(secs(4), agree).is_some());
}

#[test]
fn with_expected_nodes_a_minority_has_no_leader() {
    let config = Config {
        expected_nodes: Some(5),
        ..Config::default()
    };
    let mut mesh = Sim::empty(4, config);
    for name in ["n0", "n1", "n2", "n3", "n4"] {
        mesh.start(name, if name == "n0" { &[] } else { &["n0"] });
    }
    mesh.run_for(secs(20));
    assert_eq!(mesh.leader("n0"), Some("n4"));
    mesh.split(&["n3", "n4"]);
    mesh.run_for(secs(40));
    assert_eq!(mesh.belief("n0", "n4"), Some(Dead));
    assert_eq!(mesh.leader("n0"), Some("n2"));
    assert_eq!(mesh.leader("n4"), None);
    mesh.heal();
    assert!(mesh.run_until(secs(20), Sim::is_whole).is_some());
}

/// The leader is removed when the leave arrives, not in the next round.
#[test]
fn with_expected_nodes_a_lost_majority_removes_the_leader_at_once() {
    let config = Config {
        expected_nodes: Some(4),
        ..Config::default()
    };
    let mut mesh = Sim::empty(6, config);
    for name in ["n0", "n1", "n2"] {
        mesh.start(name, if name == "n0" { &[] } else { &["n0"] });
    }
    mesh.run_for(secs(20));
    assert_eq!(mesh.leader("n0"), Some("n2"));
    // A draining node cannot become leader, but it counts towards the majority.
    mesh.command("n1", Command::Drain);
    mesh.run_for(secs(6));
    mesh.leave("n1");
    for name in ["n0", "n2"] {
        let has_left = |mesh: &Sim| mesh.belief(name, "n1") == Some(Left);
        assert!(mesh.run_until(secs(1), has_left).is_some());
        assert_eq!(mesh.leader(name), None, "{name}");
    }
}

fn all_alive(mesh: &Sim) -> bool {
    let running = mesh.running();
    running.iter().all(|by| {
        running
            .iter()
            .all(|of| mesh.belief(by, of) == Some(maia::view::Status::Alive))
    })
}
