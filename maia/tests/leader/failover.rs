//! With `expected_nodes`, the lease moves when the votes of the leader expire, and a connected majority always gets one.

use maia::election::{Election, LeaderCandidate, Sticky};
use maia::proto::{Node, NodeBuilder};
use maia::sim::{Sim, WALL_AT_START};
use maia::{BuildError, Config, Event, Identity, Instant, NodeId, Rng};
use std::time::Duration;
use wait::search_size;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// In the order of their ids.
const NAMES: [&str; 9] = ["n1", "n2", "n3", "n4", "n5", "n6", "n7", "n8", "n9"];

type Rules = fn(NodeBuilder) -> NodeBuilder;

const SHORT_LEASE: Rules = |node| node.lease_duration(secs(1));
const DEFAULT_LEASE: Rules = |node| node;

fn expecting(seed: u64, count: usize, rules: Rules) -> Sim {
    let config = Config {
        expected_nodes: Some(count),
        ..Config::default()
    };
    let mut mesh = Sim::empty(seed, config);
    mesh.set_rules(rules);
    mesh
}

/// A mesh of `count` nodes that has a leader. The seed decides how long ago it has renewed its votes.
fn start(seed: u64, count: usize, rules: Rules) -> Sim {
    let mut mesh = expecting(seed, count, rules);
    for name in &NAMES[..count] {
        mesh.start(name, &NAMES[..2]);
    }
    mesh.run_for(secs(25) + millis(seed * 37 % 100));
    leader(&mesh);
    mesh
}

/// The only node that may act, and its term.
fn leader(mesh: &Sim) -> (&'static str, u64) {
    let [(name, term)] = mesh.acting_leaders()[..] else {
        panic!("expected one leader: {:?}", mesh.acting_leaders())
    };
    let name = NAMES.into_iter().find(|known| *known == name);
    (name.expect("a known name"), term)
}

/// The time until another node than `old` may act. Fails if two may act at once.
fn time_to_replace(mesh: &mut Sim, old: &str) -> Duration {
    let time = mesh.run_until(secs(60), |mesh| {
        let leaders = mesh.acting_leaders();
        assert!(leaders.len() <= 1, "{leaders:?}");
        leaders.first().is_some_and(|(name, _)| *name != old)
    });
    time.expect("another node leads")
}

fn keeps_its_lease(mesh: &mut Sim, time: Duration) {
    let before = leader(mesh);
    let changed = mesh.run_until(time, |mesh| mesh.acting_leaders() != [before]);
    assert_eq!(
        changed,
        None,
        "{before:?}, then {:?}",
        mesh.acting_leaders()
    );
}

fn cut(mesh: &mut Sim, one: &str, other: &str) {
    mesh.cut_one_way(one, other);
    mesh.cut_one_way(other, one);
}

/// Strikes meshes of 3 to 9 members with `fault`, and checks that the next leader begins within `limit` and stays.
fn fails_over_within(limit: Duration, fault: fn(&mut Sim, &[&str])) {
    for seed in 0..search_size(7, 140) {
        let names = &NAMES[..3 + seed as usize % 7];
        let mut mesh = start(seed, names.len(), SHORT_LEASE);
        let (old, term) = leader(&mesh);
        assert_eq!(Some(&old), names.last());
        fault(&mut mesh, names);
        let time = time_to_replace(&mut mesh, old);
        assert!(time <= limit, "seed {seed}: {time:?}");
        assert!(leader(&mesh).1 > term, "seed {seed}");
        keeps_its_lease(&mut mesh, secs(40));
    }
}

fn last<'a>(names: &[&'a str]) -> &'a str {
    names[names.len() - 1]
}

#[test]
fn a_killed_leader_is_replaced_when_its_lease_ends() {
    fails_over_within(millis(1_200), |mesh, names| mesh.crash(last(names)));
}

#[test]
fn a_leader_without_power_is_replaced_when_its_lease_ends() {
    fails_over_within(millis(1_200), |mesh, names| mesh.suspend(last(names)));
}

#[test]
fn a_leader_that_receives_nothing_is_replaced_when_its_lease_ends() {
    fails_over_within(millis(1_200), |mesh, names| {
        for name in names {
            mesh.cut_one_way(name, last(names));
        }
    });
}

#[test]
fn a_leader_that_sends_nothing_is_replaced_when_its_lease_ends() {
    fails_over_within(millis(1_200), |mesh, names| {
        for name in names {
            mesh.cut_one_way(last(names), name);
        }
    });
}

#[test]
fn a_partition_that_takes_the_next_candidates_too_costs_a_step_for_each() {
    fails_over_within(millis(1_500), |mesh, names| {
        mesh.split(&names[names.len() / 2 + 1..]);
    });
}

#[test]
fn a_leader_that_leaves_is_replaced_within_a_fifth_of_a_second() {
    fails_over_within(millis(200), |mesh, names| mesh.leave(last(names)));
}

#[test]
fn a_killed_leader_is_replaced_within_two_seconds_under_loss() {
    for seed in 0..search_size(14, 280) {
        let mut mesh = start(seed, 3 + seed as usize % 7, SHORT_LEASE);
        mesh.network().loss = 0.05;
        mesh.run_for(secs(1));
        let (old, _) = leader(&mesh);
        mesh.crash(old);
        let time = time_to_replace(&mut mesh, old);
        assert!(time <= secs(2), "seed {seed}: {time:?}");
    }
}

/// Its heartbeats still reach all members through the bridge, so it never dies.
#[test]
fn a_leader_with_a_link_to_only_one_member_is_replaced() {
    for (rules, limit) in [(SHORT_LEASE, secs(2)), (DEFAULT_LEASE, secs(20))] {
        for bridge in &NAMES[..4] {
            let mut mesh = start(1, 5, rules);
            for name in NAMES[..4].iter().filter(|name| *name != bridge) {
                cut(&mut mesh, "n5", name);
            }
            let time = time_to_replace(&mut mesh, "n5");
            assert!(time <= limit, "bridge {bridge}: {time:?}");
            keeps_its_lease(&mut mesh, secs(60));
            assert_eq!(mesh.leader("n5"), Some(leader(&mesh).0));
        }
    }
}

/// No two of the other members have a link, so only the smallest id can get a majority.
#[test]
fn the_only_member_that_reaches_a_majority_leads() {
    let mut mesh = start(1, 5, SHORT_LEASE);
    for one in &NAMES[1..5] {
        for other in &NAMES[1..5] {
            mesh.cut_one_way(one, other);
        }
    }
    assert!(time_to_replace(&mut mesh, "n5") <= secs(2));
    assert_eq!(leader(&mesh).0, "n1");
    keeps_its_lease(&mut mesh, secs(60));
}

#[test]
fn a_member_without_a_link_to_the_leader_disturbs_nothing() {
    let sticky: Rules = |node| SHORT_LEASE(node).election(Sticky);
    for rules in [SHORT_LEASE, DEFAULT_LEASE, sticky] {
        for other in 0..2 {
            let mut mesh = start(1, 3, rules);
            let (name, _) = leader(&mesh);
            let mut others = NAMES.into_iter().filter(|it| *it != name);
            cut(&mut mesh, name, others.nth(other).expect("a member"));
            let events = mesh.events().len();
            keeps_its_lease(&mut mesh, secs(120));
            let mut events = mesh.events()[events..].iter();
            assert!(!events.any(|it| matches!(it.event, Event::LeaderChanged { .. })));
        }
    }
}

#[test]
fn a_greater_id_takes_over_with_a_short_gap() {
    let mut mesh = expecting(1, 5, SHORT_LEASE);
    for name in &NAMES[..4] {
        mesh.start(name, &NAMES[..2]);
    }
    mesh.run_for(secs(20));
    mesh.start("n5", &["n1"]);
    keeps_its_lease(&mut mesh, secs(9));
    let ended = mesh.run_until(secs(10), |mesh| mesh.acting_leaders().is_empty());
    assert!(ended.is_some());
    assert!(time_to_replace(&mut mesh, "n4") <= millis(200));
    assert_eq!(leader(&mesh).0, "n5");
}

/// Every ten seconds, the leader or another member pauses.
#[test]
fn loss_and_short_pauses_do_not_change_the_leader() {
    for count in [3, 5, 9] {
        let mut mesh = start(1, count, SHORT_LEASE);
        let (before, mut rng) = (leader(&mesh), Rng::from_seed(1));
        mesh.network().loss = 0.05;
        for _ in 0..search_size(30, 24 * 360) {
            let other = NAMES[rng.below(count)];
            let name = if rng.chance(0.5) { before.0 } else { other };
            mesh.pause(name);
            mesh.run_for(millis(200));
            mesh.resume(name);
            mesh.run_for(millis(9_800));
        }
        assert_eq!(leader(&mesh), before, "{count} members");
    }
}

#[test]
fn a_short_lease_adds_only_the_requests_of_the_leader() {
    let [short, default] = [SHORT_LEASE, DEFAULT_LEASE].map(|rules| {
        let mut mesh = start(1, 9, rules);
        let before = mesh.messages();
        mesh.run_for(secs(100));
        (mesh.messages() - before) / 100
    });
    // Eight members get ten requests a second instead of one in two seconds, and answer them.
    assert!(short.abs_diff(default + 160 - 8) <= 2, "{short}, {default}");
}

/// Members restart with other leases, also without the field `election`, while links fail and return.
/// Each input takes the node longer than the time between two polls, or two renewals of its votes.
#[test]
fn a_starved_node_does_not_pile_up_requests() {
    let names: Vec<String> = (0..28).map(|n| format!("n{n:02}")).collect();
    for starved in ["n27", "n20"] {
        let mut mesh = expecting(3, names.len(), SHORT_LEASE);
        for name in &names {
            mesh.start(name, &["n00", "n01"]);
        }
        mesh.run_for(secs(25));
        mesh.watch();
        mesh.starve(starved, Some(millis(100)));
        mesh.run_for(secs(30));
        assert_eq!(mesh.violations(), [""; 0], "{starved}");
    }
}

#[test]
fn unequal_leases_and_restarts_give_no_second_leader() {
    let leases: [Rules; 4] = [
        SHORT_LEASE,
        DEFAULT_LEASE,
        |node| node.lease_duration(millis(300)),
        |node| node.lease_duration(secs(5)),
    ];
    let mut terms = 0;
    for seed in 0..search_size(6, 200) {
        let names = &NAMES[..3 + seed as usize % 3];
        let (mut mesh, mut rng) = (start(seed, names.len(), SHORT_LEASE), Rng::from_seed(seed));
        let mut last_term = 0;
        for _ in 0..40 {
            let (one, other) = (names[rng.below(names.len())], names[rng.below(names.len())]);
            let target = mesh.acting_leaders().first().map(|it| it.0.to_owned());
            mesh.set_rules(leases[rng.below(leases.len())]);
            match rng.below(8) {
                0 => mesh.restart(one),
                1 if seed % 2 == 0 => mesh.start_without_candidacy(one, &NAMES[..2]),
                2 => mesh.isolate(target.as_deref().unwrap_or(one)),
                3 => cut(&mut mesh, one, other),
                4 => mesh.cut_one_way(one, other),
                _ => mesh.heal(),
            }
            mesh.run_until(secs(20).mul_f64(rng.fraction()), |mesh| {
                let leaders = mesh.acting_leaders();
                assert!(leaders.len() <= 1, "seed {seed}: {leaders:?}");
                if let Some((_, term)) = leaders.first().filter(|it| it.1 != last_term) {
                    assert!(*term > last_term, "seed {seed}");
                    (last_term, terms) = (*term, terms + 1);
                }
                false
            });
        }
    }
    assert!(terms >= 20, "only {terms} leases were checked");
}

#[test]
fn beside_a_member_without_candidacy_the_leader_is_replaced_when_it_is_dead() {
    for earlier in 0..3 {
        let mut mesh = expecting(1, 3, SHORT_LEASE);
        for (place, name) in NAMES[..3].iter().enumerate() {
            if place == earlier {
                mesh.start_without_candidacy(name, &NAMES[..2]);
            } else {
                mesh.start(name, &NAMES[..2]);
            }
        }
        mesh.run_for(secs(25));
        assert_eq!(leader(&mesh).0, "n3");
        keeps_its_lease(&mut mesh, secs(60));
        mesh.crash("n3");
        let time = time_to_replace(&mut mesh, "n3");
        assert!((secs(25)..secs(38)).contains(&time), "{time:?}");
        assert_eq!(leader(&mesh).0, "n2");
    }
}

#[test]
fn the_leader_keeps_its_term_while_the_others_are_upgraded() {
    let mut mesh = expecting(1, 3, SHORT_LEASE);
    mesh.start("n3", &NAMES[..2]);
    for name in &NAMES[..2] {
        mesh.start_without_candidacy(name, &NAMES[..2]);
    }
    mesh.run_for(secs(25));
    for name in &NAMES[..2] {
        mesh.restart(name);
        keeps_its_lease(&mut mesh, secs(20));
    }
    mesh.crash("n3");
    assert!(time_to_replace(&mut mesh, "n3") <= secs(2));
}

#[derive(Debug)]
struct NoLeader;

impl Election for NoLeader {
    fn leader<'a>(&self, _: &mut dyn Iterator<Item = LeaderCandidate<'a>>) -> Option<&'a NodeId> {
        None
    }
}

#[test]
fn the_simulator_notices_a_connected_majority_without_a_lease() {
    let mut mesh = expecting(1, 3, |node| SHORT_LEASE(node).election(NoLeader));
    mesh.watch();
    for name in &NAMES[..2] {
        mesh.start(name, &NAMES[..2]);
    }
    mesh.run_for(secs(5));
    cut(&mut mesh, "n1", "n2");
    mesh.run_for(secs(20));
    assert_eq!(mesh.violations(), [] as [String; 0]);
    mesh.heal();
    mesh.run_for(secs(10));
    let violation = &mesh.violations()[0];
    assert!(
        violation.ends_with("are a connected majority"),
        "{violation}"
    );
}

#[test]
fn a_lease_that_cannot_work_is_refused() {
    let reason = |expected_nodes, lease| {
        let config = Config {
            expected_nodes,
            ..Config::default()
        };
        let url = "http://10.0.0.1:8000".parse().expect("an address");
        let me = Identity::new(
            "a".parse().expect("an id"),
            "a".parse().expect("a name"),
            url,
        );
        let node = Node::builder(config, me).lease_duration(lease);
        match node.build(Instant::START, WALL_AT_START, Rng::from_seed(1)) {
            Err(BuildError::Config(invalid)) => invalid.to_string(),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(
        reason(Some(3), millis(99)),
        "lease_duration: expected 100ms to 15s, found 99ms"
    );
    assert_eq!(
        reason(Some(3), secs(16)),
        "lease_duration: expected 100ms to 15s, found 16s"
    );
    assert!(reason(None, secs(1)).ends_with("set expected_nodes too"));
}
