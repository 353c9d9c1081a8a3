//! Many nodes that start within seconds: each calls few members, and the mesh forms all the same.

use maia::sim::{OlderNode, Sim};
use maia::{Command, Config, Event, Metadata, Rng, Status};
use std::time::Duration;
use wait::search_size;

const ROUND: Duration = Duration::from_secs(2);

const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn name(number: usize) -> String {
    format!("n{number}")
}

/// Starts these nodes `gap` apart, with the seed `n0`. The ids are random, as those of real members are.
fn start(mesh: &mut Sim, numbers: impl IntoIterator<Item = usize>, gap: Duration) {
    for number in numbers {
        mesh.run_for(gap);
        let id = Rng::from_seed(mesh.trace_hash() ^ number as u64).draw();
        mesh.start_as(&name(number), &format!("{id:016x}"), &["n0"]);
    }
}

fn calm_mesh(seed: u64, size: usize) -> Sim {
    let mut mesh = Sim::empty(seed, Config::default());
    start(&mut mesh, 0..size, millis(10));
    mesh.run_for(10 * ROUND);
    assert!(mesh.is_whole());
    mesh
}

/// The members that a node has called, on average. Each needs a connection.
fn called_members(mesh: &Sim) -> usize {
    let (names, mut called) = (mesh.running(), 0);
    for name in &names {
        let view = mesh.node(name).expect("it runs").view();
        called += view.members[1..].iter().filter(|it| it.verified).count();
    }
    called / names.len()
}

fn suspicions(mesh: &Sim) -> usize {
    let events = mesh.events().iter();
    events
        .filter(|it| matches!(it.event, Event::Suspected(_)))
        .count()
}

/// Each scene, with its seed, when the last node has just started.
fn mass_starts() -> impl Iterator<Item = (String, Sim)> {
    let mut scenes = Vec::new();
    for seed in 0..search_size(1, 10) {
        for (old, new, gap) in [
            (1, 60, 5),
            (1, 60, 40),
            (6, 50, 10),
            (1, 12, 300),
            (20, 20, 900),
        ] {
            scenes.push((seed, old, new, millis(gap)));
        }
    }
    scenes.into_iter().map(|(seed, old, new, gap)| {
        let mut mesh = calm_mesh(seed, old);
        start(&mut mesh, old..old + new, gap);
        (
            format!("{new} join {old}, {gap:?} apart, seed {seed}"),
            mesh,
        )
    })
}

#[test]
fn a_node_calls_few_members_in_a_mass_start() {
    for seed in 0..search_size(1, 10) {
        for gap in [5, 20].map(millis) {
            let mut mesh = calm_mesh(seed, 1);
            start(&mut mesh, 1..80, gap);
            let took = mesh.run_until(3 * ROUND, Sim::agrees_on_members);
            let called = called_members(&mesh);
            assert!(
                took.is_some() && called <= 20,
                "{gap:?}, seed {seed}: {called}"
            );
        }
    }
}

#[test]
fn extra_gossip_completes_a_mass_start_within_a_round() {
    for (scene, mut mesh) in mass_starts() {
        let took = mesh.run_until(ROUND * 3 / 4, Sim::agrees_on_members);
        assert!(took.is_some(), "{scene}");
    }
}

#[test]
fn extra_gossip_ends() {
    for (scene, mut mesh) in mass_starts() {
        // The election after `stable_after` has ended too.
        mesh.run_for(10 * ROUND);
        let before = mesh.messages();
        mesh.run_for(5 * ROUND);
        // Three exchanges of two messages in each round.
        let usual = 5 * 6 * mesh.running().len() as u64;
        assert!(mesh.messages() - before <= usual + usual / 10, "{scene}");
        assert!(mesh.is_whole() && suspicions(&mesh) == 0, "{scene}");
    }
}

/// The clocks do not decide whether members are new.
#[test]
fn a_few_newcomers_are_known_at_once() {
    for size in [3, 12, 40] {
        for count in [1, 3, 8] {
            for clock in [-3_600_000, 0, 3_600_000] {
                let mut mesh = calm_mesh(1, size);
                for number in size..size + count {
                    mesh.reserve(&name(number));
                    mesh.set_wall_off(&name(number), clock);
                }
                start(&mut mesh, size..size + count, millis(50));
                let took = mesh.run_until(millis(200), Sim::agrees_on_members);
                assert!(took.is_some(), "{count} join {size}, {clock} ms ahead");
                let view = mesh.node("n0").expect("it runs").view();
                assert!(!view.is_mass_start(), "{count} join {size}");
            }
        }
    }
}

fn set_zone(mesh: &mut Sim, name: &str) {
    let zone = Metadata::new([("zone", "a")]).expect("a plain pair");
    mesh.command(name, Command::UpdateMetadata(zone));
}

fn all_know_the_zone(mesh: &Sim, of: &str) -> bool {
    mesh.running().iter().all(|by| {
        let view = mesh.node(by).expect("it runs").view();
        let member = view.member(mesh.id(of).expect("it runs"));
        member.is_some_and(|member| member.metadata().get("zone").is_some())
    })
}

#[test]
fn newcomers_that_complete_their_records_call_few_members() {
    for seed in 0..search_size(1, 10) {
        let mut mesh = calm_mesh(seed, 1);
        for number in 1..80 {
            start(&mut mesh, [number], Duration::ZERO);
            mesh.run_for(millis(20));
            set_zone(&mut mesh, &name(number));
        }
        let took = mesh.run_until(3 * ROUND, |mesh| all_know_the_zone(mesh, "n79"));
        let called = called_members(&mesh);
        assert!(took.is_some() && called <= 20, "seed {seed}: {called}");
    }
}

#[test]
fn a_drain_and_the_change_of_an_old_member_arrive_at_once_in_a_mass_start() {
    let mut mesh = calm_mesh(1, 2);
    start(&mut mesh, 2..40, millis(10));
    assert!(mesh.run_until(3 * ROUND, Sim::agrees_on_members).is_some());
    assert!(mesh.node("n1").expect("it runs").view().is_mass_start());
    set_zone(&mut mesh, "n1");
    mesh.command("n30", Command::Drain);
    mesh.run_for(millis(50));
    assert!(all_know_the_zone(&mesh, "n1"));
    for by in mesh.running() {
        let view = mesh.node(&by).expect("it runs").view();
        let draining = view.member(mesh.id("n30").expect("it runs"));
        assert!(draining.is_some_and(|it| it.is_draining()), "{by}");
    }
}

#[test]
fn the_nodes_that_have_joined_form_a_mesh_if_the_seed_fails_halfway() {
    let faults = [Sim::crash, Sim::isolate, Sim::pause];
    for seed in 0..search_size(1, 10) {
        for (number, fault) in faults.into_iter().enumerate() {
            for joined in [10, 14, 40] {
                let mut mesh = calm_mesh(seed, 1);
                start(&mut mesh, 1..=joined, millis(10));
                mesh.run_for(millis(30));
                fault(&mut mesh, "n0");
                let others: Vec<String> = (1..=joined).map(name).collect();
                let took = mesh.run_until(3 * ROUND, |mesh| {
                    let is_alive = |by, of| mesh.belief(by, of) == Some(Status::Alive);
                    (others.iter()).all(|by| others.iter().all(|of| is_alive(by, of)))
                });
                assert!(
                    took.is_some(),
                    "fault {number}, {joined} nodes, seed {seed}"
                );
            }
        }
    }
}

#[test]
fn a_mass_start_succeeds_with_a_slow_seed_and_with_a_seed_of_an_old_release() {
    let slow: fn(&mut Sim) = |mesh| mesh.starve("n0", Some(millis(30)));
    let old: fn(&mut Sim) = |mesh| {
        let url = mesh.url("n0");
        mesh.place("n0", OlderNode::new("n0", &url, None, 1));
    };
    for seed in 0..search_size(1, 10) {
        for (number, change) in [slow, old].into_iter().enumerate() {
            let mut mesh = Sim::empty(seed, Config::default());
            mesh.start("n0", &[]);
            change(&mut mesh);
            start(&mut mesh, 1..40, millis(20));
            let took = mesh.run_until(5 * ROUND, Sim::agrees_on_members);
            assert!(took.is_some(), "change {number}, seed {seed}");
        }
    }
}
