//! Merge policies: which nodes are admitted, and what becomes of the others.

mod rejection;

use maia::message::{MemberUpdate, MeshRequest};
use maia::proto::NodeBuilder;
use maia::sim::Sim;
use maia::view::Status::{Alive, Left};
use maia::{Command, Config, Event, Member, MergePolicy, Metadata, Reason};
use std::cell::Cell;
use std::sync::Arc;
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
    assert_eq!(mesh.belief("ana", "eve"), None);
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

thread_local! {
    /// The name that [`DenyList`] rejects. Each test runs its whole mesh on its own thread.
    static DENIED: Cell<&'static str> = const { Cell::new("") };
}

struct DenyList;

impl MergePolicy for DenyList {
    fn admits(&self, member: &Member) -> bool {
        member.name().as_str() != DENIED.get()
    }

    fn reason(&self, _: &Member) -> Option<String> {
        Some("it is on the deny list".to_owned())
    }
}

fn with_deny_list() -> Sim {
    DENIED.set("");
    start(Config::default(), |node| node.merge_policy(DenyList))
}

/// The reasons that the node `by` has reported in [`Event::NotAdmitted`], sorted.
fn rejections(mesh: &Sim, by: &str) -> Vec<String> {
    let events = mesh.events().iter().filter(|it| it.by == by);
    let reasons = events.filter_map(|it| match &it.event {
        Event::NotAdmitted { reason, .. } => Some(reason.clone()),
        _ => None,
    });
    let mut reasons: Vec<String> = reasons.collect();
    reasons.sort();
    reasons
}

fn is_rejected(mesh: &Sim, name: &str) -> bool {
    mesh.node(name).expect("it runs").view().is_rejected()
}

fn become_guest(mesh: &mut Sim, name: &str, value: &str) {
    let metadata = Metadata::new([("guest", value)]).expect("a valid pair");
    mesh.command(name, Command::UpdateMetadata(metadata));
}

/// The others keep calling ana, which is their seed.
#[test]
fn a_member_that_the_policy_no_longer_admits_is_removed_and_learns_why() {
    for (denied, others) in [("ana", ["bob", "eve"]), ("eve", ["ana", "bob"])] {
        let mut mesh = with_deny_list();
        DENIED.set(denied);
        mesh.run_for(secs(2));
        for other in others {
            assert_eq!(mesh.belief(other, denied), None);
        }
        let is_removal = |event: &Event| matches!(event, Event::Forgotten(it) if it.reason == Reason::NotAdmitted);
        let removals = mesh.events().iter().filter(|it| is_removal(&it.event));
        assert_eq!(removals.count(), 2);
        let expected = others.map(|other| {
            format!("the merge policy of {other} does not admit {denied}: it is on the deny list")
        });
        for time in [secs(3), secs(300)] {
            mesh.run_for(time);
            let reasons = rejections(&mesh, denied);
            assert!(
                matches!(&reasons[..], [reason] if expected.contains(reason)),
                "{reasons:?}"
            );
            assert!(is_rejected(&mesh, denied));
        }
        assert_eq!(mesh.belief(others[0], others[1]), Some(Alive));
    }
}

#[test]
fn a_removed_member_returns_when_it_is_admitted_again() {
    for denied in ["ana", "eve"] {
        let mut mesh = with_deny_list();
        DENIED.set(denied);
        mesh.run_for(secs(300));
        DENIED.set("");
        let returned = mesh.run_until(secs(6), Sim::agrees_on_members);
        assert!(returned.is_some(), "{denied}");
        mesh.run_for(secs(4));
        let view = mesh.node(denied).expect("it runs").view();
        assert!(!view.is_rejected());
        assert!(view.members.iter().all(Member::takes_requests));
    }
}

#[test]
fn a_member_whose_new_record_is_not_admitted_is_removed_at_once() {
    let mut mesh = start(Config::default(), no_guests);
    become_guest(&mut mesh, "bob", "yes");
    mesh.run_for(Duration::from_millis(100));
    assert_eq!(mesh.belief("ana", "bob"), None);
    assert_eq!(mesh.belief("eve", "bob"), None);
    assert_eq!(rejections(&mesh, "bob").len(), 1);

    mesh.run_for(secs(10));
    let view = mesh.node("bob").expect("it runs").view();
    let outcome = view.seeds[0].outcome.clone().expect("it has tried");
    let reason = outcome.expect_err("the seed rejects it");
    assert!(reason.ends_with("ana does not admit bob"), "{reason}");

    become_guest(&mut mesh, "bob", "");
    assert!(mesh.run_until(secs(6), Sim::agrees_on_members).is_some());
}

#[test]
fn a_forged_record_removes_no_member() {
    let mut mesh = start(Config::default(), no_guests);
    let view = mesh.node("bob").expect("it runs").view();
    let mut record = view.me().expect("a member").newest_record();
    let ext = Arc::make_mut(record.ext.as_mut().expect("a current node"));
    ext.n += 1;
    ext.metadata = Metadata::new([("guest", "yes")]).expect("a valid pair");
    let id = record.id.clone();
    let entry = MemberUpdate {
        record: Arc::new(record),
        status: Alive,
        leader: false,
    };
    mesh.inject(
        "ana",
        Some(&id),
        MeshRequest::Heartbeat { entry, ask: None },
    );
    let is_removed = |mesh: &Sim| mesh.belief("ana", "bob") != Some(Alive);
    assert_eq!(mesh.run_until(secs(10), is_removed), None);
}

/// dan has no policy, and keeps relaying the records of the others.
#[test]
fn a_node_that_one_member_admits_goes_on_and_avoids_the_others() {
    let mut mesh = start(Config::default(), no_guests);
    mesh.start("dan", &["ana"]);
    mesh.run_for(secs(10));
    mesh.start("guest", &["dan"]);
    mesh.run_for(secs(120));
    assert_eq!(rejections(&mesh, "guest").len(), 0);
    let view = mesh.node("guest").expect("it runs").view();
    let usable = view.members.iter().filter(|member| member.takes_requests());
    let names: Vec<_> = usable.map(|member| member.name().as_str()).collect();
    assert_eq!(names, ["guest", "dan"]);
}

#[test]
fn a_member_that_is_denied_while_it_drains_can_finish_and_leave() {
    let mut mesh = with_deny_list();
    for name in ["bob", "eve"] {
        mesh.command(name, Command::Drain);
        mesh.run_for(secs(1));
        DENIED.set(name);
        mesh.run_for(secs(60));
        assert_eq!(mesh.belief("ana", name), Some(Alive));
    }
    mesh.leave("eve");
    mesh.run_for(secs(1));
    assert_eq!(mesh.belief("ana", "eve"), Some(Left));

    DENIED.set("bob");
    mesh.command("bob", Command::Undrain);
    mesh.run_for(secs(1));
    assert_eq!(mesh.belief("ana", "bob"), None);
}
