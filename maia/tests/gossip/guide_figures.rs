//! The traffic of frequent changes of metadata: `cargo test --test maia guide_figures -- --ignored --nocapture`.
#![allow(clippy::print_stdout, reason = "a benchmark prints its figures")]

use maia::proto::NodeBuilder;
use maia::sim::Sim;
use maia::{Command, Config, Metadata};
use std::time::Duration;

/// The payload that each member sends in a second. With `has_changes`, each one changes a value every 5 s.
fn bytes_per_second(mut mesh: Sim, members: u32, has_changes: bool) -> u64 {
    let names: Vec<_> = (0..members).map(|number| format!("n{number}")).collect();
    for name in &names {
        mesh.start(name, &["n0"]);
    }
    mesh.run_for(Duration::from_secs(60));
    assert!(mesh.is_whole());
    mesh.weigh();
    let before = mesh.bytes();
    for round in 0..6 {
        let value = Metadata::new([("round", &*round.to_string())]).expect("a short pair");
        for name in &names {
            if has_changes {
                mesh.command(name, Command::UpdateMetadata(value.clone()));
            }
            mesh.run_for(Duration::from_secs(5) / members);
        }
    }
    (mesh.bytes() - before) / u64::from(30 * members)
}

#[test]
#[ignore = "a benchmark"]
fn steady_changes() {
    for members in [16, 64, 160] {
        let [idle, changing] =
            [false, true].map(|it| bytes_per_second(Sim::empty(1, Config::default()), members, it));
        println!("{members} members: {idle} B/s when idle, {changing} B/s with changes");
    }
}

#[test]
#[ignore = "a benchmark"]
fn short_leases() {
    let traffic = |rules: fn(NodeBuilder) -> NodeBuilder| {
        let mut mesh = Sim::empty(
            1,
            Config {
                expected_nodes: Some(3),
                ..Config::default()
            },
        );
        mesh.set_rules(rules);
        bytes_per_second(mesh, 3, false)
    };
    let long = traffic(|node| node.lease_duration(Duration::from_secs(1)));
    let short = traffic(|node| node.lease_duration(Duration::from_millis(400)));
    println!("a lease of 1 s: {long} B/s; of 400 ms: {short} B/s");
}
