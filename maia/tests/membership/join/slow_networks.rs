//! Meshes whose names take long to resolve, or whose links have long round trips.

use maia::sim::Sim;
use maia::view::SeedFailure;
use maia::{Config, Event};
use std::time::Duration;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Starts three nodes, and checks that they join, and then stay one mesh.
fn assert_mesh_forms(mut mesh: Sim, within: Duration) {
    mesh.start("ana", &[]);
    mesh.start("bob", &["ana"]);
    mesh.start("eve", &["ana"]);
    let has_joined = |mesh: &Sim, name| mesh.node(name).expect("it runs").view().joined;
    let has_formed =
        |mesh: &Sim| mesh.is_whole() && has_joined(mesh, "bob") && has_joined(mesh, "eve");
    assert!(mesh.run_until(within, has_formed).is_some());
    mesh.run_for(secs(300));
    let mut events = mesh.events().iter();
    assert!(!events.any(|it| matches!(it.event, Event::Suspected(_))));
}

fn with_round_trip(round_trip: Duration) -> Sim {
    let mut mesh = Sim::empty(1, Config::default());
    let network = mesh.network();
    (network.delay_at_least, network.delay_at_most) = (round_trip / 2, round_trip / 2);
    network.handshakes = 2;
    mesh
}

#[test]
fn nodes_join_over_tls_with_a_round_trip_of_600_ms() {
    assert_mesh_forms(with_round_trip(Duration::from_millis(600)), secs(20));
}

#[test]
fn nodes_join_with_lookups_of_five_seconds() {
    let mut mesh = Sim::empty(2, Config::default());
    mesh.network().lookup = secs(5);
    assert_mesh_forms(mesh, secs(40));
}

#[test]
fn a_timeout_of_a_seed_names_the_setting_that_helps() {
    let mut mesh = with_round_trip(secs(2));
    mesh.start("ana", &[]);
    mesh.start("bob", &["ana"]);
    mesh.run_for(secs(4));
    let view = mesh.node("bob").expect("it runs").view();
    let seed = &view.seeds[0];
    assert_eq!(view.seed_failure(&seed.url), Some(SeedFailure::Silent));
    let reason = seed
        .outcome
        .clone()
        .expect("it has tried")
        .expect_err("too slow");
    assert!(reason.contains("exchange_timeout"), "{reason}");

    let mut mesh = with_round_trip(secs(2));
    mesh.config().exchange_timeout = secs(4);
    assert_mesh_forms(mesh, secs(40));
}
