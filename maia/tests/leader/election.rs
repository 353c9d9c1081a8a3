//! Leader election: all nodes name the same leader, and replace it soon after it fails.

use maia::election::{Bully, Election, LeaderCandidate};
use maia::message::{MeshRequest, Reply};
use maia::node::{Input, Node, Output};
use maia::sim::{Sim, WALL_AT_START};
use maia::{Config, Event, Identity, Instant, Name, NodeId, Rng, UnixTime};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use wait::search_size;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const FIVE: [&str; 5] = ["ana", "bob", "cid", "dan", "eve"];

/// All nodes name the same leader.
#[test]
fn without_a_fault_there_is_one_leader() {
    for seed in 0..20 {
        let mut mesh = Sim::new(seed, &FIVE);
        mesh.run_for(secs(20));
        for name in FIVE {
            assert_eq!(mesh.leader(name), Some("eve"), "{name}, seed {seed}");
        }
    }
}

/// A killed leader is replaced everywhere within two seconds after the last node marks it dead.
#[test]
fn a_killed_leader_is_replaced() {
    for seed in 0..20 {
        let mut mesh = Sim::new(seed, &FIVE);
        mesh.run_for(secs(20));
        mesh.crash("eve");
        mesh.run_for(secs(40));
        let dead = mesh
            .events()
            .iter()
            .filter(|r| matches!(r.event, Event::Dead { .. }));
        let last_dead = dead.map(|r| r.at).max().expect("a Dead event");
        let changes = mesh
            .events()
            .iter()
            .filter(|r| matches!(r.event, Event::LeaderChanged { .. }));
        let last_change = changes.map(|r| r.at).max().expect("a LeaderChanged event");
        assert!(last_change.since(last_dead) <= secs(2), "seed {seed}");
        for name in &FIVE[..4] {
            assert_eq!(mesh.leader(name), Some("dan"), "{name}, seed {seed}");
        }
    }
}

#[test]
fn a_leader_that_leaves_is_replaced_at_once() {
    let mut mesh = Sim::new(1, &FIVE);
    mesh.run_for(secs(20));
    mesh.leave("eve");
    let handed_over = |mesh: &Sim| {
        FIVE[..4]
            .iter()
            .all(|name| mesh.leader(name) == Some("dan"))
    };
    assert!(mesh.run_until(secs(1), handed_over).is_some());
}

/// A node with the greatest id that crashes after each of thirty starts changes the leader at most once.
#[test]
fn a_node_that_keeps_crashing_does_not_become_leader() {
    let mut mesh = Sim::new(2, &["ana", "bob", "cid"]);
    mesh.run_for(secs(20));
    assert_eq!(mesh.leader("ana"), Some("cid"));
    let before = leader_changes(&mesh);
    for _ in 0..30 {
        mesh.start("zoe", &["ana"]);
        mesh.run_for(secs(5));
        mesh.crash("zoe");
        mesh.run_for(secs(2));
    }
    assert!(
        leader_changes(&mesh) <= before + 1,
        "{} changes",
        leader_changes(&mesh) - before
    );
}

#[test]
fn a_node_with_a_greater_id_leads_once_it_is_stable() {
    let mut mesh = Sim::new(3, &["ana", "bob", "cid"]);
    mesh.run_for(secs(20));
    mesh.start("zoe", &["ana"]);
    mesh.run_for(secs(8));
    assert_eq!(mesh.leader("ana"), Some("cid"));
    mesh.run_for(secs(10));
    for name in ["ana", "bob", "cid", "zoe"] {
        assert_eq!(mesh.leader(name), Some("zoe"), "{name}");
    }
}

#[test]
fn a_node_that_cannot_join_waits_before_it_leads() {
    let mut mesh = Sim::empty(4, Config::default());
    mesh.start("eve", &["ana"]);
    mesh.run_for(secs(9));
    assert_eq!(mesh.leader("eve"), None);
    mesh.run_for(secs(4));
    assert_eq!(mesh.leader("eve"), Some("eve"));
}

/// After a pause or a suspend, a node names no leader until a member has answered.
#[test]
fn a_paused_leader_does_not_name_itself_when_it_resumes() {
    for suspended in [false, true] {
        let mut mesh = Sim::new(5, &FIVE);
        mesh.run_for(secs(20));
        assert_eq!(mesh.leader("eve"), Some("eve"));
        if suspended {
            // A suspend stops the monotonic clock, so the node notices it by the jump of the time of day.
            mesh.set_wall_off("eve", 60_000);
            mesh.run_for(Duration::from_millis(2_010));
        } else {
            mesh.pause("eve");
            mesh.run_for(secs(60));
            mesh.resume("eve");
        }
        let ticket = mesh.inject("eve", None, MeshRequest::Election);
        mesh.run_for(Duration::ZERO);
        if !suspended {
            assert_eq!(mesh.reply(ticket), Some(&Reply::Election(None)));
        }
        let stepped_down = mesh.events().iter().any(|reported| {
            reported.by == "eve"
                && matches!(reported.event, Event::LeaderChanged { leader: None, .. })
        });
        assert!(stepped_down, "suspended: {suspended}");
        assert!(mesh.run_until(secs(20), Sim::is_whole).is_some());
    }
}

/// With a dead timeout of three seconds, another node leads after a short pause.
#[test]
fn with_short_timeouts_a_paused_leader_does_not_name_itself() {
    let mut mesh = Sim::empty(
        6,
        Config {
            gossip_interval: Duration::from_millis(200),
            failure_timeout: Duration::from_millis(1_500),
            dead_timeout: secs(3),
            stable_after: secs(1),
            ..Config::default()
        },
    );
    for name in FIVE {
        mesh.start(name, if name == "ana" { &[] } else { &["ana"] });
    }
    mesh.run_for(secs(10));
    assert_eq!(mesh.leader("eve"), Some("eve"));
    mesh.pause("eve");
    mesh.run_for(Duration::from_millis(3_300));
    assert_eq!(mesh.leader("ana"), Some("dan"));
    mesh.resume("eve");
    let ticket = mesh.inject("eve", None, MeshRequest::Election);
    mesh.run_for(Duration::ZERO);
    assert_eq!(mesh.reply(ticket), Some(&Reply::Election(None)));
    assert!(mesh.run_until(secs(10), Sim::is_whole).is_some());
}

fn leader_changes(mesh: &Sim) -> usize {
    let is_permanent = |reported: &&maia::sim::Reported| reported.by != "zoe";
    let changed =
        |reported: &&maia::sim::Reported| matches!(reported.event, Event::LeaderChanged { .. });
    mesh.events()
        .iter()
        .filter(is_permanent)
        .filter(changed)
        .count()
}

/// The default rule. Counts the elections.
#[derive(Debug)]
struct CountingElection {
    rule: Bully,
    elections: Arc<AtomicUsize>,
}

impl Election for CountingElection {
    fn leader<'a>(
        &self,
        contenders: &mut dyn Iterator<Item = LeaderCandidate<'a>>,
    ) -> Option<&'a NodeId> {
        self.elections.fetch_add(1, Ordering::Relaxed);
        self.rule.leader(contenders)
    }
}

/// A new node cannot lead at once, so it causes no election if there is a leader. Otherwise a mesh of thousands would hold
/// an election for each pair of nodes.
#[test]
fn joining_nodes_do_not_each_cause_an_election() {
    let mut mesh = Sim::new(1, &["ana"]);
    mesh.run_for(secs(20));
    let elections = Arc::new(AtomicUsize::new(0));
    let config = Config {
        seeds: vec![mesh.url("ana")],
        ..Config::default()
    };
    mesh.reserve("bob");
    let me = Identity::new(
        NodeId::new("bob").expect("an id"),
        Name::new("bob").expect("a name"),
        mesh.url("bob"),
    );
    let elapsed = u64::try_from(mesh.now().since_start().as_millis()).expect("seconds");
    let wall = UnixTime::from_unix_millis(WALL_AT_START.unix_millis() + elapsed);
    let node = Node::new(config.clone(), me, mesh.now(), wall, Rng::from_seed(1));
    let node = node
        .expect("valid settings")
        .with_election(CountingElection {
            rule: Bully::new(config.stable_after),
            elections: Arc::clone(&elections),
        });
    mesh.place("bob", node);
    mesh.run_for(secs(4));
    let before = elections.load(Ordering::Relaxed);
    for number in 0..60 {
        mesh.start(&format!("n{number:02}"), &["ana"]);
    }
    mesh.run_for(secs(8));
    assert_eq!(mesh.node("bob").expect("it runs").present(), 61);
    let held = elections.load(Ordering::Relaxed) - before;
    assert!(
        held <= 8,
        "{held} elections in four rounds, while 60 nodes joined"
    );
}

/// A rule that names no leader.
#[derive(Debug)]
struct NoLeader;

impl Election for NoLeader {
    fn leader<'a>(&self, _: &mut dyn Iterator<Item = LeaderCandidate<'a>>) -> Option<&'a NodeId> {
        None
    }
}

#[test]
fn a_custom_election_rule_applies_from_the_start() {
    let me = Identity::new(
        NodeId::new("ana").expect("an id"),
        Name::new("ana").expect("a name"),
        "http://10.0.0.1:8000".parse().expect("an address"),
    );
    let node = Node::new(
        Config::default(),
        me,
        Instant::START,
        WALL_AT_START,
        Rng::from_seed(1),
    );
    let mut node = node.expect("valid settings").with_election(NoLeader);
    assert_eq!(node.leader(), None);
    assert!(!node.view().members[0].record().claims_leadership());
    let wall = WALL_AT_START;
    let outputs = node.handle(node.deadline(), Input::Tick { wall });
    let reports = |output: &Output| matches!(output, Output::Report(_));
    assert!(!outputs.iter().any(reports), "{outputs:?}");
}

/// The nodes whose view says that they have led alone for two rounds.
fn sole_leaders(mesh: &Sim) -> Vec<String> {
    let mut running = mesh.running();
    running.retain(|name| {
        let leads_for = mesh.node(name).and_then(|node| node.view().leads_for());
        leads_for.is_some_and(|time| time >= 2 * Config::default().gossip_interval)
    });
    running
}

/// Runs the mesh, and checks that never two nodes lead alone. Returns how long none did.
fn run_with_one_leader(mesh: &mut Sim, time: Duration, what: &str) -> Duration {
    const STEP: Duration = Duration::from_millis(50);
    let mut without = Duration::ZERO;
    for _ in 0..time.as_millis() / STEP.as_millis() {
        mesh.run_for(STEP);
        let leaders = sole_leaders(mesh);
        assert!(leaders.len() <= 1, "{what}: {leaders:?}");
        if leaders.is_empty() {
            without += STEP;
        }
    }
    without
}

/// Whatever happens to the leader, a job that runs while a node leads alone never runs twice at once.
#[test]
fn never_two_nodes_lead_alone() {
    let config = Config {
        expected_nodes: Some(FIVE.len()),
        ..Config::default()
    };
    // The successor has its lease within 1.6 s and must lead for two rounds. Its view shows that with the next round.
    let handover = secs(2) + 3 * config.gossip_interval;
    for seed in 0..search_size(3, 20) {
        let mut mesh = Sim::empty(seed, config.clone());
        mesh.start("ana", &[]);
        for name in &FIVE[1..] {
            mesh.start(name, &["ana"]);
        }
        run_with_one_leader(&mut mesh, secs(30), "start");
        let change = run_with_one_leader(&mut mesh, secs(30), "quiet");
        assert_eq!(change, Duration::ZERO, "seed {seed}");

        mesh.leave("eve");
        let change = run_with_one_leader(&mut mesh, secs(30), "the leader leaves");
        assert!(change <= handover, "{change:?}");
        mesh.start("zoe", &["ana"]);
        let change = run_with_one_leader(&mut mesh, secs(40), "a greater one comes");
        assert!(change <= handover, "{change:?}");
        assert_eq!(sole_leaders(&mesh), ["zoe"]);

        mesh.split(&["zoe", "ana"]);
        let change = run_with_one_leader(&mut mesh, secs(60), "the smaller half has the leader");
        assert!(change <= secs(20), "{change:?}");
        mesh.heal();
        run_with_one_leader(&mut mesh, secs(60), "both halves meet");
        let [leader] = &sole_leaders(&mesh)[..] else {
            panic!("seed {seed}")
        };
        let leader = leader.clone();
        mesh.crash(&leader);
        let change = run_with_one_leader(&mut mesh, secs(60), "the leader dies");
        assert!(change <= secs(36), "{change:?}");
    }
}
