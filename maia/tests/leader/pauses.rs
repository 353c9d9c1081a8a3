//! The process of the leader stands still, as on a machine that swaps.

use maia::proto::NodeBuilder;
use maia::sim::Sim;
use maia::{Config, Event};
use std::time::Duration;

/// Pauses the leader of three members ten times, at different moments of a round, and expects that nothing changes.
fn assert_term_survives(config: Config, rules: fn(NodeBuilder) -> NodeBuilder, pause: Duration) {
    let mut mesh = Sim::empty(1, config);
    mesh.set_rules(rules);
    for name in ["eve", "bob", "ana"] {
        mesh.start_as(name, name, &["eve"]);
    }
    mesh.run_for(Duration::from_secs(60));
    let [("eve", term)] = mesh.acting_leaders()[..] else {
        panic!("the leaders are {:?}", mesh.acting_leaders());
    };
    let earlier = mesh.events().len();
    for round in 0..10 {
        mesh.pause("eve");
        mesh.run_for(pause);
        mesh.resume("eve");
        mesh.run_for(Duration::from_millis(10_000 + 213 * round));
        assert_eq!(
            mesh.acting_leaders(),
            [("eve", term)],
            "{pause:?}, round {round}"
        );
    }
    for reported in &mesh.events()[earlier..] {
        assert!(
            !matches!(reported.event, Event::LeaderChanged { .. }),
            "{pause:?}: {reported:?}"
        );
    }
}

fn with_votes(config: Config) -> Config {
    Config {
        expected_nodes: Some(3),
        ..config
    }
}

#[test]
fn a_term_survives_a_pause_that_makes_no_member_suspect() {
    for (config, millis) in [
        (Config::default(), 12_900),
        (Config::default().quick(), 3_900),
    ] {
        assert_term_survives(config, |node| node, Duration::from_millis(millis));
    }
}

#[test]
fn a_term_with_votes_survives_a_pause_of_half_its_lease() {
    for (config, millis) in [
        (Config::default(), 7_400),
        (Config::default().quick(), 2_900),
    ] {
        assert_term_survives(
            with_votes(config),
            |node| node,
            Duration::from_millis(millis),
        );
    }
    let short_lease = |node: NodeBuilder| node.lease_duration(Duration::from_millis(400));
    assert_term_survives(
        with_votes(Config::default()),
        short_lease,
        Duration::from_millis(190),
    );
}
