//! How nodes join: start order, load balancers as seeds, and seeds that change.

mod former_members;
mod mass_start;
mod slow_networks;

use maia::sim::Sim;
use maia::view::Status::Alive;
use maia::{Command, Config, Event};
use std::time::Duration;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn nodes_that_start_together_see_each_other_within_three_rounds() {
    let mut mesh = Sim::new(1, &["ana", "bob", "cid", "dan", "eve"]);
    let took = mesh.run_until(secs(6), Sim::is_whole);
    assert!(took.is_some(), "{:#?}", mesh.events());
}

#[test]
fn fifty_nodes_that_start_together_are_one_mesh_within_three_rounds() {
    let mut mesh = Sim::empty(2, Config::default());
    mesh.start("n0", &[]);
    for n in 1..50 {
        mesh.start(&format!("n{n}"), &["n0"]);
    }
    let sees_all = |mesh: &Sim| {
        (0..50).all(|n| {
            mesh.node(&format!("n{n}")).is_some_and(|node| {
                node.view().members.iter().filter(|m| m.confirmed).count() == 50
            })
        })
    };
    assert!(mesh.run_until(secs(6), sees_all).is_some());
}

/// A node repeats its attempts to join until a seed answers.
#[test]
fn a_node_that_starts_before_its_seed_finds_it() {
    let mut mesh = Sim::empty(3, Config::default());
    mesh.start("eve", &["ana"]);
    mesh.run_for(secs(60));
    assert!(!mesh.node("eve").expect("it runs").view().joined);
    let seed = mesh.node("eve").expect("it runs").view().seeds[0].clone();
    assert!(
        matches!(seed.outcome, Some(Err(_))),
        "the view does not show the error: {seed:?}"
    );

    mesh.start("ana", &[]);
    assert!(mesh.run_until(secs(15), Sim::is_whole).is_some());
}

/// After a new router, the only seed may have another address. Then a member finds this node.
#[test]
fn a_node_that_a_member_has_found_needs_no_seed() {
    let mut mesh = Sim::empty(3, Config::default());
    mesh.start("eve", &["ana"]);
    mesh.run_for(secs(20));
    mesh.start("bob", &["eve"]);
    let joined = |mesh: &Sim| mesh.node("eve").is_some_and(|node| node.view().joined);
    assert!(mesh.run_until(secs(20), joined).is_some());
}

/// The test tries all start orders of four nodes.
#[test]
fn any_boot_order_ends_in_one_mesh() {
    let names = ["ana", "bob", "cid", "dan"];
    for order in permutations(&names) {
        let mut mesh = Sim::empty(4, Config::default());
        for name in &order {
            let seeds: &[&str] = if *name == "ana" { &[] } else { &["ana"] };
            mesh.start(name, seeds);
            mesh.run_for(secs(3));
        }
        assert!(
            mesh.run_until(secs(30), Sim::is_whole).is_some(),
            "{order:?}"
        );
    }
}

#[test]
fn nodes_that_are_each_others_seeds_find_each_other() {
    let mut mesh = Sim::empty(5, Config::default());
    mesh.start("ana", &["bob"]);
    mesh.start("bob", &["ana"]);
    assert!(mesh.run_until(secs(10), Sim::is_whole).is_some());
}

/// A node whose own address is among its seeds does not gossip with itself.
#[test]
fn a_node_that_is_its_own_seed_drops_that_address() {
    let mut mesh = Sim::empty(6, Config::default());
    // The simulator panics if a node calls its own URL. So the seed is another URL that leads to the node.
    mesh.alias("me", "ana");
    mesh.start("ana", &["me"]);
    mesh.start("bob", &["ana"]);
    assert!(mesh.run_until(secs(10), Sim::is_whole).is_some());
    let found = mesh
        .events()
        .iter()
        .filter(|r| matches!(r.event, Event::SelfAddress { .. }));
    assert_eq!(found.count(), 1);
    assert!(mesh.node("ana").expect("it runs").view().joined);
}

/// A Docker Swarm service or a Kubernetes ClusterIP can connect a node to itself.
#[test]
fn nodes_whose_only_seed_is_a_load_balancer_find_each_other() {
    let names = ["ana", "bob", "cid", "dan"];
    let mut mesh = Sim::empty(7, Config::default());
    for name in names {
        mesh.alias("balancer", name);
        mesh.start(name, &["balancer"]);
        mesh.run_for(secs(10));
        assert!(has_joined(&mesh, name), "{name} did not start a mesh");
    }
    for turn in 0..40 {
        mesh.alias("balancer", names[turn % names.len()]);
        mesh.run_for(secs(3));
    }
    assert!(mesh.is_whole(), "{:#?}", mesh.events());
}

/// If both nodes called the load balancer in each round, it could connect each node to itself every time.
#[test]
fn nodes_behind_a_round_robin_load_balancer_find_each_other() {
    for first in 0..2 {
        let names = ["ana", "bob"];
        let mut mesh = Sim::empty(8, Config::default());
        let half = mesh.config().gossip_interval / 2;
        for name in names {
            mesh.alias("balancer", name);
            mesh.start(name, &["balancer"]);
            mesh.run_for(half);
        }
        let mut turn = first;
        for _ in 0..60 {
            mesh.alias("balancer", names[turn % 2]);
            let before = mesh.messages();
            mesh.run_for(half);
            turn += usize::from(mesh.messages() > before);
        }
        assert!(mesh.is_whole(), "{:#?}", mesh.events());
    }
}

/// Nodes that get their seeds while they run.
fn without_seeds(seed: u64, names: &[&str]) -> Sim {
    let config = Config {
        seeds_follow: true,
        ..Config::default()
    };
    let mut mesh = Sim::empty(seed, config);
    for name in names {
        mesh.alias(&format!("{name}-too"), name);
        mesh.start(name, &[]);
    }
    mesh
}

fn set_seeds(mesh: &mut Sim, name: &str, seeds: &[&str]) {
    let urls = seeds.iter().map(|seed| mesh.url(seed)).collect();
    mesh.command(name, Command::Seeds(urls));
}

fn has_joined(mesh: &Sim, name: &str) -> bool {
    mesh.node(name).expect("it runs").view().joined
}

#[test]
fn a_node_waits_for_its_seeds_and_then_joins_at_once() {
    let mut mesh = without_seeds(9, &["ana", "bob"]);
    mesh.run_for(secs(60));
    assert!(!has_joined(&mesh, "ana") && !has_joined(&mesh, "bob"));

    set_seeds(&mut mesh, "ana", &["ana-too"]);
    mesh.run_for(secs(1));
    assert!(has_joined(&mesh, "ana"), "ana did not start a mesh");
    set_seeds(&mut mesh, "bob", &["ana", "bob-too"]);
    assert!(mesh.run_until(secs(3), Sim::is_whole).is_some());
    assert!(has_joined(&mesh, "bob"));
}

#[test]
fn a_node_does_not_call_its_own_address_again() {
    let mut mesh = without_seeds(10, &["ana", "bob"]);
    for _ in 0..5 {
        set_seeds(&mut mesh, "ana", &["ana-too", "bob", "bob"]);
        mesh.run_for(secs(5));
    }
    let is_found = |event: &Event| matches!(event, Event::SelfAddress { .. });
    let found = mesh.events().iter().filter(|r| is_found(&r.event)).count();
    assert_eq!(found, 1);
    let seeds = mesh.node("ana").expect("it runs").view().seeds.clone();
    assert_eq!(seeds.len(), 1, "ana has other seeds than bob: {seeds:?}");
    assert_eq!(seeds[0].outcome, Some(Ok(())), "the outcome was lost");
}

/// A DNS name for all nodes has only the addresses of running nodes. So each node may find only itself at first.
#[test]
fn separate_meshes_merge_when_their_nodes_get_common_seeds() {
    let mut mesh = without_seeds(11, &["ana", "bob", "cid"]);
    for name in ["ana", "bob", "cid"] {
        set_seeds(&mut mesh, name, &[&format!("{name}-too")]);
    }
    mesh.run_for(secs(30));
    assert!(!mesh.is_whole());
    set_seeds(&mut mesh, "ana", &["ana-too", "bob"]);
    set_seeds(&mut mesh, "cid", &["bob", "cid-too"]);
    assert!(mesh.run_until(secs(30), Sim::is_whole).is_some());
}

#[test]
fn a_node_joins_through_a_seed_that_replaces_an_unreachable_one() {
    let mut mesh = without_seeds(12, &["ana", "bob"]);
    set_seeds(&mut mesh, "ana", &["ana-too"]);
    // The first seed of bob does not run any more.
    mesh.start("old", &[]);
    mesh.run_for(secs(1));
    mesh.crash("old");
    set_seeds(&mut mesh, "bob", &["old"]);
    mesh.run_for(secs(60));
    assert!(!has_joined(&mesh, "bob"));
    set_seeds(&mut mesh, "bob", &["ana"]);
    let joined = |mesh: &Sim| has_joined(mesh, "bob");
    assert!(mesh.run_until(secs(3), joined).is_some());
}

#[test]
fn a_node_learns_of_members_that_join_later() {
    let mut mesh = Sim::new(7, &["ana", "bob"]);
    mesh.run_for(secs(20));
    mesh.start("late", &["ana"]);
    let seen = |mesh: &Sim| mesh.belief("bob", "late") == Some(Alive);
    assert!(mesh.run_until(secs(6), seen).is_some());
}

#[test]
fn thirty_percent_loss_only_delays_joining() {
    let mut mesh = Sim::empty(8, Config::default());
    mesh.network().loss = 0.3;
    mesh.start("ana", &[]);
    for name in ["bob", "cid", "dan", "eve"] {
        mesh.start(name, &["ana"]);
    }
    assert!(mesh.run_until(secs(60), Sim::is_whole).is_some());
}

fn permutations<'a>(names: &[&'a str]) -> Vec<Vec<&'a str>> {
    if names.is_empty() {
        return vec![Vec::new()];
    }
    let mut all = Vec::new();
    for (index, first) in names.iter().enumerate() {
        let mut rest = names.to_vec();
        rest.remove(index);
        for mut tail in permutations(&rest) {
            tail.insert(0, first);
            all.push(tail);
        }
    }
    all
}
