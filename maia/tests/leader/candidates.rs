//! Which members may lead, and in which order: those with the leader's task, those with a high priority, and no young ones.

use maia::election::{Bully, Election, LeaderCandidate};
use maia::sim::Sim;
use maia::{Command, Config, Member, Metadata, NodeId};
use std::time::Duration;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Meshes without and with `expected_nodes`, which find their leaders in different ways.
fn both_kinds() -> [Sim; 2] {
    [None, Some(3)].map(|expected_nodes| {
        let config = Config {
            expected_nodes,
            ..Config::default()
        };
        Sim::empty(1, config)
    })
}

fn leaders(mesh: &Sim) -> Vec<&str> {
    let leaders = mesh.acting_leaders().into_iter();
    leaders.map(|(name, _)| name).collect()
}

fn keeps_its_lease(mesh: &mut Sim, time: Duration) {
    let [(name, term)] = mesh.acting_leaders()[..] else {
        panic!("expected one leader: {:?}", mesh.acting_leaders())
    };
    let name = name.to_owned();
    let changed = mesh.run_until(time, |mesh| mesh.acting_leaders() != [(&*name, term)]);
    assert_eq!(changed, None, "{name}, then {:?}", mesh.acting_leaders());
}

fn start_workers(mesh: &mut Sim) {
    for name in ["ana", "bob"] {
        mesh.start(name, &["ana"]);
        mesh.command(name, Command::AddLeaderTask);
    }
    mesh.run_for(secs(25));
    assert_eq!(leaders(mesh), ["bob"]);
}

#[test]
fn a_member_without_the_task_does_not_take_it_away() {
    for mut mesh in both_kinds() {
        start_workers(&mut mesh);
        mesh.start("web", &["ana"]);
        keeps_its_lease(&mut mesh, secs(60));
        assert_eq!(mesh.leader("web"), Some("bob"));
        mesh.crash("bob");
        mesh.run_for(secs(40));
        assert_eq!(leaders(&mesh), ["ana"]);
    }
}

#[test]
fn the_lease_follows_the_task() {
    for mut mesh in both_kinds() {
        start_workers(&mut mesh);
        mesh.start("web", &["ana"]);
        mesh.run_for(secs(20));
        for (name, command, leader) in [
            ("bob", Command::AddLeaderTask, "bob"),
            ("bob", Command::RemoveLeaderTask, "bob"),
            ("bob", Command::RemoveLeaderTask, "ana"),
            ("ana", Command::RemoveLeaderTask, "web"),
            ("ana", Command::RemoveLeaderTask, "web"),
            ("ana", Command::AddLeaderTask, "ana"),
        ] {
            mesh.command(name, command);
            mesh.run_for(secs(7));
            assert_eq!(leaders(&mesh), [leader]);
        }
    }
}

/// That member does not know which members have the task, and may have it itself.
#[test]
fn beside_a_member_without_candidacy_all_members_name_the_same_leader() {
    for mut mesh in both_kinds() {
        start_workers(&mut mesh);
        mesh.start_without_candidacy("old", &["ana"]);
        mesh.run_for(secs(25));
        assert_eq!(leaders(&mesh), ["old"]);
        assert!(mesh.is_whole());
    }
}

#[test]
fn the_starts_of_a_node_without_seeds_do_not_disturb_the_leader() {
    for (seed, gateway) in (0..10).zip(["ana", "zoe"].into_iter().cycle()) {
        let mut mesh = Sim::empty(seed, Config::default());
        mesh.start(gateway, &[]);
        mesh.start("bob", &[gateway]);
        mesh.start("eve", &[gateway]);
        mesh.run_for(secs(5));
        mesh.leave(gateway);
        mesh.run_for(secs(20));
        assert_eq!(leaders(&mesh), ["eve"]);
        for _ in 0..5 {
            mesh.restart(gateway);
            keeps_its_lease(&mut mesh, secs(8));
            assert_eq!(mesh.leader(gateway), Some("eve"), "seed {seed}");
            mesh.leave(gateway);
            keeps_its_lease(&mut mesh, secs(3));
        }
    }
}

#[derive(Debug)]
struct BiggestMachine(Bully);

impl Election for BiggestMachine {
    fn priority(&self, member: &Member) -> u64 {
        let cores = member.metadata().get("cores");
        cores.and_then(|cores| cores.parse().ok()).unwrap_or(0)
    }

    fn leader<'a>(&self, all: &mut dyn Iterator<Item = LeaderCandidate<'a>>) -> Option<&'a NodeId> {
        self.0.leader(all)
    }
}

#[test]
fn a_rule_can_prefer_the_biggest_machine() {
    for mut mesh in both_kinds() {
        mesh.set_rules(|node| node.election(BiggestMachine(Bully::new(secs(10)))));
        for (name, cores) in [("ana", "64"), ("bob", "16"), ("eve", "4")] {
            mesh.start(name, &["ana", "bob"]);
            let metadata = Metadata::new([("cores", cores)]).expect("a valid pair");
            mesh.command(name, Command::UpdateMetadata(metadata));
        }
        mesh.run_for(secs(25));
        assert_eq!(leaders(&mesh), ["ana"]);
        assert!(mesh.is_whole());
        mesh.crash("ana");
        mesh.run_for(secs(40));
        assert_eq!(leaders(&mesh), ["bob"]);
    }
}

#[test]
fn all_nodes_can_have_the_same_seeds() {
    let mut mesh = Sim::empty(1, Config::default());
    for name in ["ana", "bob", "eve"] {
        mesh.start(name, &["ana", "bob"]);
    }
    mesh.run_for(secs(30));
    assert!(mesh.is_whole());
}
