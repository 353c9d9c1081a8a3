//! Random runs with all kinds of faults. A failure prints the seed that reproduces it.

use maia::sim::{Sim, chaos};
use maia::{Config, Status};
use std::time::Duration;
use wait::search_size;

#[test]
fn the_mesh_converges_after_random_faults() {
    let (seeds, events) = if cfg!(debug_assertions) {
        search_size((2, 10_000), (12, 10_000))
    } else {
        (40, 50_000)
    };
    for seed in 0..seeds {
        let nodes = 3 + (seed as usize * 5) % 12;
        let outcome = chaos::run(seed, nodes, events);
        assert!(outcome.violations.is_empty(), "{outcome:#?}");
    }
}

/// A pause must not delay a suspicion (seed 108). A delayed rejection must not exclude a node that left and rejoined (seeds
/// 114 and 545). A probe counts although a damaged message changes the address of its member meanwhile (seed 62).
#[test]
#[ignore = "slow"]
fn regression_seeds_violate_no_invariant() {
    for (seed, nodes) in [(62, 10), (108, 17), (114, 27), (545, 8)] {
        let outcome = chaos::run(seed, nodes, 30_000);
        assert!(outcome.violations.is_empty(), "{outcome:#?}");
    }
}

/// The program sends requests, forged records and replayed messages.
#[test]
fn a_program_without_the_key_cannot_change_a_member_list() {
    let (seeds, events) = if cfg!(debug_assertions) {
        search_size((2, 20_000), (6, 20_000))
    } else {
        (20, 100_000)
    };
    for seed in 0..seeds {
        let outcome = chaos::run_with_outsider(seed, 3 + seed as usize, events);
        assert!(outcome.violations.is_empty(), "{outcome:#?}");
    }
}

/// The random runs end a drain in this way, and then expect that a policy can remove the node.
#[test]
fn a_simulated_node_leaves_and_rejoins_with_and_without_a_key() {
    for requires_key in [false, true] {
        let config = Config {
            requires_key,
            ..Config::default()
        };
        let mut mesh = Sim::empty(1, config);
        mesh.start("ana", &[]);
        mesh.start("bob", &["ana"]);
        mesh.run_for(Duration::from_secs(5));
        mesh.leave("bob");
        mesh.run_for(Duration::from_secs(5));
        assert_eq!(mesh.belief("ana", "bob"), Some(Status::Left));
        mesh.rejoin("bob");
        mesh.run_for(Duration::from_secs(5));
        assert_eq!(mesh.belief("ana", "bob"), Some(Status::Alive));
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let one = chaos::run(77, 6, 5_000);
    assert_eq!(one, chaos::run(77, 6, 5_000));
    assert_ne!(one.trace_hash, chaos::run(78, 6, 5_000).trace_hash);
}

#[test]
#[ignore = "slow"]
fn every_kind_of_fault_occurs() {
    let mut missing = chaos::kinds();
    // Only every fifth run changes policies.
    for seed in 0..5 * 24 {
        let struck = chaos::run(seed, 5, 6_000).struck;
        missing.retain(|kind| !struck.contains_key(kind));
        if missing.is_empty() {
            return;
        }
    }
    panic!("these never occur: {missing:?}");
}

/// A duplicate id must not remove tombstones (seed 2085). A pause of all processes counts as a fault (seed 2145).
#[test]
fn regression_seeds_of_small_meshes_violate_no_invariant() {
    for (seed, nodes) in [(2085, 4), (2145, 3)] {
        let outcome = chaos::run(seed, nodes, 11_000);
        assert!(outcome.violations.is_empty(), "{outcome:#?}");
    }
}

#[test]
#[ignore = "slow"]
fn the_mesh_converges_after_policies_have_changed_and_disagreed() {
    let mut bans = 0;
    for run in 0..search_size(4, 24) {
        let outcome = chaos::run(5 * run + 1, 3 + run as usize % 7, 20_000);
        assert!(outcome.violations.is_empty(), "{outcome:#?}");
        bans += outcome.struck.get("all policies deny a node").unwrap_or(&0);
    }
    assert!(bans > 0);
}
