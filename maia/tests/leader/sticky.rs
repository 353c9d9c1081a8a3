//! Election rules other than the default: one that keeps the leader, and one that cannot work.

use maia::election::{Election, LeaderCandidate, Sticky};
use maia::proto::NodeBuilder;
use maia::sim::Sim;
use maia::{Config, NodeId};
use std::time::Duration;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Starts bob, and then a smaller and a greater id.
fn start(rules: fn(NodeBuilder) -> NodeBuilder) -> Sim {
    let mut mesh = Sim::empty(1, Config::default());
    mesh.set_rules(rules);
    mesh.watch();
    mesh.start("bob", &[]);
    mesh.start("ana", &["bob"]);
    mesh.start("eve", &["bob"]);
    mesh.run_for(secs(60));
    mesh
}

fn leaders(mesh: &Sim) -> Vec<&str> {
    mesh.acting_leaders()
        .iter()
        .map(|(name, _)| *name)
        .collect()
}

#[test]
fn a_sticky_leader_keeps_its_term_while_greater_ids_come_and_go() {
    let mut mesh = start(|node| node.election(Sticky));
    let term = mesh.acting_leaders()[0].1;
    for _ in 0..10 {
        mesh.start("zoe", &["ana"]);
        mesh.run_for(secs(60));
        assert_eq!(mesh.leader("zoe"), Some("bob"));
        mesh.leave("zoe");
        mesh.run_for(secs(5));
    }
    assert_eq!(mesh.acting_leaders(), [("bob", term)]);
    assert_eq!(mesh.violations(), [] as [String; 0]);
}

#[test]
fn the_greatest_id_follows_a_sticky_leader_that_crashes() {
    let mut mesh = start(|node| node.election(Sticky));
    assert_eq!(leaders(&mesh), ["bob"]);
    mesh.crash("bob");
    mesh.run_for(secs(40));
    assert_eq!(leaders(&mesh), ["eve"]);
}

#[test]
fn one_sticky_leader_remains_after_a_partition() {
    let mut mesh = start(|node| node.election(Sticky));
    mesh.isolate("bob");
    mesh.run_for(secs(60));
    assert_eq!(leaders(&mesh), ["bob", "eve"]);
    mesh.heal();
    mesh.run_for(secs(20));
    assert_eq!(leaders(&mesh), ["eve"]);
}

/// The rule that the documentation of `LeaderCandidate::uptime` warns of.
#[derive(Debug)]
struct Oldest;

impl Election for Oldest {
    fn leader<'a>(&self, all: &mut dyn Iterator<Item = LeaderCandidate<'a>>) -> Option<&'a NodeId> {
        all.max_by_key(|it| (it.uptime, it.id)).map(|it| it.id)
    }
}

#[test]
fn no_member_gets_a_lease_if_the_oldest_is_to_lead() {
    let mut mesh = start(|node| node.election(Oldest));
    let found = mesh.run_until(secs(120), |mesh| !leaders(mesh).is_empty());
    assert_eq!(found, None);
}
