//! Merge policies: which nodes are admitted, and what becomes of the others.

use maia::proto::NodeBuilder;
use maia::sim::Sim;
use maia::view::Status::{Alive, Dead, Left};
use maia::{Command, Config, Event, Member, MergePolicy, Metadata};
use std::time::Duration;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn no_guests(node: NodeBuilder) -> NodeBuilder {
    node.merge_policy(|member: &Member| {
        member.name().as_str() != "guest" && member.metadata().get("guest").is_none()
    })
}

/// Three nodes with these rules, of which eve leads. Later nodes have the default rules.
fn start(config: Config, rules: fn(NodeBuilder) -> NodeBuilder) -> Sim {
    let mut mesh = Sim::empty(1, config);
    mesh.set_rules(rules);
    mesh.start("ana", &[]);
    mesh.start("bob", &["ana"]);
    mesh.start("eve", &["ana"]);
    mesh.set_rules(|node| node);
    mesh.run_for(secs(30));
    assert!(mesh.is_whole());
    mesh
}

/// Why the node `by` has not joined, each time that it has reported that.
fn seed_failures(mesh: &Sim, by: &str) -> Vec<String> {
    assert!(!mesh.node(by).expect("it runs").view().joined);
    let events = mesh.events().iter().filter(|it| it.by == by);
    let failures = events.filter_map(|it| match &it.event {
        Event::SeedFailed { failure, .. } => Some(failure.clone()),
        _ => None,
    });
    failures.collect()
}

#[test]
fn a_node_that_is_not_admitted_learns_why() {
    let mut mesh = start(Config::default(), no_guests);
    mesh.start("guest", &["ana"]);
    mesh.run_for(secs(60));
    for name in ["ana", "bob", "eve"] {
        assert_eq!(mesh.belief(name, "guest"), None);
        assert_eq!(mesh.belief("guest", name), None);
    }
    let [failure] = &seed_failures(&mesh, "guest")[..] else {
        panic!("expected one report: {:?}", mesh.events());
    };
    assert!(
        failure.ends_with("the merge policy of ana does not admit guest"),
        "{failure}"
    );
}

struct Explained;

impl MergePolicy for Explained {
    fn admits(&self, member: &Member) -> bool {
        member.name().as_str() != "guest"
    }

    fn reason(&self, member: &Member) -> Option<String> {
        Some(format!(
            "{} has\nno ticket{}",
            member.name(),
            "!".repeat(500)
        ))
    }
}

#[test]
fn the_reason_of_a_policy_reaches_the_node_on_one_line() {
    let mut mesh = start(Config::default(), |node| node.merge_policy(Explained));
    mesh.start("guest", &["ana"]);
    mesh.run_for(secs(5));
    let expected = format!(
        "the merge policy of ana does not admit guest: guest has no ticket{}",
        "!".repeat(101)
    );
    let failure = &seed_failures(&mesh, "guest")[0];
    assert!(failure.ends_with(&expected), "{failure}");
}

#[test]
fn a_node_does_not_join_through_a_seed_that_it_does_not_admit() {
    let mut mesh = Sim::new(1, &["guest"]);
    mesh.set_rules(no_guests);
    mesh.start("ana", &["guest"]);
    mesh.run_for(secs(60));
    assert_eq!(mesh.belief("ana", "guest"), None);
    let expected = "the merge policy of this node does not admit guest";
    assert_eq!(seed_failures(&mesh, "ana"), [expected]);
}

#[test]
fn a_member_without_the_policy_cannot_bring_a_guest_in() {
    let mut mesh = start(Config::default(), no_guests);
    mesh.start("dan", &["ana"]);
    mesh.start("guest", &["dan"]);
    mesh.run_for(secs(120));
    assert_eq!(mesh.belief("dan", "guest"), Some(Alive));
    assert_eq!(mesh.belief("ana", "guest"), None);
    assert_eq!(mesh.belief("ana", "dan"), Some(Alive));
}

#[test]
fn a_leader_that_is_no_longer_admitted_is_replaced_without_a_second_lease() {
    let config = Config {
        expected_nodes: Some(3),
        ..Config::default()
    };
    let mut mesh = start(config, no_guests);
    assert_eq!(mesh.acting_leaders()[0].0, "eve");
    let metadata = Metadata::new([("guest", "yes")]).expect("a valid pair");
    mesh.command("eve", Command::Metadata(metadata));
    assert_eq!(
        mesh.run_until(secs(45), |mesh| mesh.acting_leaders().len() > 1),
        None
    );
    assert_eq!(mesh.belief("ana", "eve"), Some(Dead));
    assert_eq!(mesh.acting_leaders()[0].0, "bob");
}

/// A node that drains withdraws its services, so this policy would reject its record.
#[test]
fn a_member_can_drain_and_leave_under_a_policy_that_requires_a_service() {
    let mut mesh = start(Config::default(), |node| {
        node.merge_policy(|member: &Member| !member.services().is_empty())
    });
    mesh.command("eve", Command::Drain);
    mesh.run_for(secs(40));
    let view = mesh.node("ana").expect("it runs").view();
    let eve = view
        .member(mesh.id("eve").expect("it runs"))
        .expect("it is listed");
    assert_eq!(
        (eve.status, eve.is_draining(), eve.services()),
        (Alive, true, &[][..])
    );
    mesh.leave("eve");
    mesh.run_for(secs(1));
    assert_eq!(mesh.belief("ana", "eve"), Some(Left));
}
