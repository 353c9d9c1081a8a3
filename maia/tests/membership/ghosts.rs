//! New nodes do not keep a dead member alive by passing its record on to each other.

use maia::sim::Sim;
use maia::view::Status;
use maia::{Config, Rng};
use std::time::Duration;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
#[ignore = "slow"]
fn a_member_that_dies_in_a_deployment_is_gone_within_both_timeouts() {
    for (seed, every) in (0..12).zip([2, 5, 10].into_iter().cycle()) {
        let mut mesh = Sim::new(seed, &["a1", "a2", "a3", "a4", "zed"]);
        let mut rng = Rng::from_seed(seed);
        mesh.run_for(secs(30));
        let dead = mesh.id("zed").expect("it runs").clone();
        mesh.crash("zed");
        let end = mesh.now();
        let is_listed_too_long = |mesh: &Sim| {
            let lists = |by: &String| {
                matches!(
                    mesh.belief_in(by, &dead),
                    Some(Status::Alive | Status::Suspect)
                )
            };
            mesh.now().since(end) > secs(45) && mesh.running().iter().any(lists)
        };
        for number in 0..60 / every {
            let id = format!("{:016x}", rng.draw());
            mesh.start_as(&format!("n{number:02}"), &id, &["a1"]);
            assert_eq!(
                mesh.run_until(secs(every), is_listed_too_long),
                None,
                "seed {seed}"
            );
        }
    }
}

/// The first round number of a new node is far behind those of the mesh.
#[test]
fn nodes_that_join_an_old_mesh_one_after_the_other_know_each_other_at_once() {
    for seed in 0..10 {
        let mut mesh = Sim::new(seed, &["ana"]);
        mesh.run_for(secs(600));
        for name in ["bob", "cid", "dan"] {
            mesh.start(name, &["ana"]);
            mesh.run_for(Duration::from_millis(50));
            assert!(mesh.agrees_on_members(), "{name}, seed {seed}");
        }
    }
}

/// The round numbers of a slow member are far behind those of a fast one.
#[test]
fn a_member_with_a_longer_gossip_interval_is_not_taken_for_dead() {
    let mut mesh = Sim::empty(1, Config::default());
    mesh.start("slow", &["fast"]);
    mesh.config().gossip_interval = Duration::from_millis(200);
    mesh.start("fast", &[]);
    mesh.run_for(secs(60));
    for number in 0..10 {
        let name = format!("n{number}");
        mesh.start(&name, &["fast"]);
        mesh.run_for(Duration::from_millis(50));
        assert_eq!(mesh.belief(&name, "slow"), Some(Status::Alive), "{name}");
        mesh.run_for(Duration::from_millis(250));
    }
}

/// Such a node still has the records from before, and none of them is older than the others.
#[test]
fn a_node_that_was_away_passes_no_dead_member_on_to_a_new_one() {
    type Step = fn(&mut Sim, &str);
    let absences: [(&str, Step, Step); 3] = [
        ("left", Sim::leave, Sim::rejoin),
        ("suspended", Sim::suspend, Sim::resume),
        ("paused", Sim::pause, Sim::resume),
    ];
    for (absence, go_away, come_back) in absences {
        let mut mesh = Sim::new(1, &["ana", "bob", "zed"]);
        mesh.run_for(secs(30));
        go_away(&mut mesh, "bob");
        mesh.run_for(secs(1));
        let dead = mesh.id("zed").expect("it runs").clone();
        mesh.crash("zed");
        mesh.run_for(secs(160));

        // Otherwise the answer of ana would tell bob the current round.
        mesh.cut_one_way("ana", "bob");
        mesh.cut_one_way("bob", "ana");
        come_back(&mut mesh, "bob");
        // A node notices a suspension when its next round is due.
        mesh.run_for(secs(2));
        mesh.start("new", &["bob"]);
        let lists_it = |mesh: &Sim| mesh.belief_in("new", &dead).is_some();
        assert_eq!(mesh.run_until(secs(60), lists_it), None, "{absence}");
        assert_eq!(mesh.belief("new", "bob"), Some(Status::Alive), "{absence}");
    }
}

/// A clock that is set looks like a suspension.
#[test]
fn a_clock_that_is_set_forward_by_years_keeps_no_new_node_from_its_members() {
    let mut mesh = Sim::new(1, &["ana", "bob", "cid"]);
    mesh.run_for(secs(30));
    mesh.set_wall_off("bob", 10 * 365 * 24 * 3_600 * 1_000);
    mesh.run_for(secs(2));
    mesh.start("new", &["bob"]);
    assert!(mesh.run_until(secs(10), Sim::agrees_on_members).is_some());
}
