//! A number of expected nodes that does not fit the mesh is reported, and the guide's order of changing it is safe.

use maia::election::QuorumProblem::{self, *};
use maia::sim::Sim;
use maia::{Config, Event};
use std::time::Duration;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const NAMES: [&str; 5] = ["ana", "bob", "cid", "dan", "eve"];

fn start(expected: usize, count: usize) -> Sim {
    let mut mesh = Sim::empty(1, Config::default());
    for name in &NAMES[..count] {
        start_with(&mut mesh, name, Some(expected));
    }
    mesh.run_for(secs(30));
    mesh
}

fn start_with(mesh: &mut Sim, name: &str, expected: Option<usize>) {
    mesh.config().expected_nodes = expected;
    mesh.start(name, &NAMES[..2]);
}

fn problems(mesh: &Sim, name: &str) -> Vec<QuorumProblem> {
    let view = mesh.node(name).expect("it runs").view();
    view.quorum_problems().to_vec()
}

fn events(mesh: &Sim, name: &str) -> Vec<Event> {
    let events = mesh.events().iter().filter(|it| it.by == name);
    let events = events.map(|it| it.event.clone());
    events
        .filter(|it| matches!(it, Event::QuorumProblem(_) | Event::QuorumProblemEnded(_)))
        .collect()
}

#[test]
fn a_mesh_that_fits_its_number_reports_nothing() {
    for (expected, count) in [(1, 1), (2, 2), (3, 3), (5, 4), (5, 5)] {
        let mesh = start(expected, count);
        assert_eq!(events(&mesh, "ana"), [], "{count} of {expected}");
    }
}

#[test]
fn too_many_members_are_reported_once_until_one_leaves() {
    let mut mesh = start(3, 4);
    mesh.run_for(secs(60));
    let problem = TooManyMembers {
        expected: 3,
        alive: 4,
    };
    assert_eq!(problems(&mesh, "ana"), std::slice::from_ref(&problem));
    mesh.leave("dan");
    mesh.run_for(secs(3));
    assert_eq!(problems(&mesh, "ana"), []);
    let ended = Event::QuorumProblemEnded(problem.clone());
    assert_eq!(events(&mesh, "ana"), [Event::QuorumProblem(problem), ended]);
}

#[test]
fn the_replacement_of_a_crashed_member_is_not_one_too_many() {
    let mut mesh = start(3, 3);
    mesh.crash("cid");
    start_with(&mut mesh, "dan", Some(3));
    mesh.run_for(secs(60));
    for name in ["ana", "bob", "dan"] {
        assert_eq!(events(&mesh, name), [], "{name}");
    }
}

#[test]
fn a_mesh_below_its_majority_says_why_it_has_no_leader() {
    let mut mesh = start(5, 5);
    for name in &NAMES[2..] {
        mesh.leave(name);
    }
    mesh.run_for(secs(10));
    assert_eq!(mesh.leader("ana"), None);
    let texts: Vec<String> = events(&mesh, "ana").iter().map(Event::to_string).collect();
    let text = "expected_nodes is 5, so a leader needs 3 alive members, but this node sees 2; \
                start or reconnect members, or lower the number if the mesh has shrunk for good";
    assert_eq!(texts, [text]);
}

#[test]
fn three_members_with_the_number_four_tolerate_no_failure() {
    let mut mesh = start(4, 3);
    let problem = NoSpareMember {
        expected: 4,
        alive: 3,
    };
    assert_eq!(problems(&mesh, "ana"), [problem]);
    assert_eq!(mesh.acting_leaders().len(), 1);
    mesh.crash("ana");
    mesh.run_for(secs(20));
    assert_eq!(mesh.acting_leaders(), []);
}

#[test]
fn a_member_with_another_number_is_named() {
    for other in [Some(5), None] {
        let mut mesh = start(3, 2);
        start_with(&mut mesh, "cid", other);
        mesh.run_for(secs(20));
        let problem = OtherSetting {
            expected: Some(3),
            member: "cid".parse().expect("a name"),
            other,
        };
        assert_eq!(problems(&mesh, "ana"), [problem]);
        let of_cid = problems(&mesh, "cid");
        assert!(matches!(of_cid[0], OtherSetting { other: Some(3), .. }));
        mesh.run_for(secs(10));
        assert_eq!(mesh.acting_leaders().len(), 1, "{other:?}");
    }
}

#[test]
fn a_node_that_reaches_no_majority_says_so() {
    let mut mesh = start(5, 5);
    for name in &NAMES[1..4] {
        mesh.cut_one_way("eve", name);
        mesh.cut_one_way(name, "eve");
    }
    mesh.run_for(secs(40));
    let problem = MajorityOutOfReach {
        expected: 5,
        reached: 2,
    };
    assert_eq!(problems(&mesh, "eve"), [problem]);
    assert_eq!(problems(&mesh, "dan"), []);
}

/// Starts a member with this number, or stops it.
type Step = (&'static str, Option<usize>);

/// Carries out `steps` in a mesh of `count` members, and tries each partition right after each step. Returns whether one of them has given
/// two leases.
fn can_give_two_leases(count: usize, steps: &[Step]) -> bool {
    let has_two = |mesh: &Sim| mesh.acting_leaders().len() > 1;
    let after = |steps: &[Step]| {
        let mut mesh = start(count, count);
        for (name, expected) in steps {
            mesh.run_for(secs(20));
            match expected {
                Some(_) => start_with(&mut mesh, name, *expected),
                None => mesh.crash(name),
            }
        }
        mesh
    };
    (1..=steps.len()).any(|done| {
        let names = after(&steps[..done]).running();
        (1..1 << (names.len() - 1)).any(|bits: usize| {
            let side = (0..names.len()).filter(|place| bits >> place & 1 == 1);
            let side: Vec<&str> = side.map(|place| names[place].as_str()).collect();
            let mut mesh = after(&steps[..done]);
            mesh.run_for(secs(1));
            mesh.split(&side);
            mesh.run_until(secs(45), has_two).is_some()
        })
    })
}

#[test]
fn a_mesh_grows_safely_if_the_number_is_raised_first() {
    let steps = NAMES.map(|name| (name, Some(5)));
    assert!(!can_give_two_leases(3, &steps));
}

#[test]
fn a_mesh_that_grows_before_the_number_is_raised_can_have_two_leases() {
    assert!(can_give_two_leases(
        3,
        &[("dan", Some(5)), ("eve", Some(5))]
    ));
}

#[test]
fn a_mesh_shrinks_safely_if_the_members_are_stopped_first() {
    let lower = ["ana", "bob", "cid"].map(|name| (name, Some(3)));
    let steps = [&[("eve", None), ("dan", None)], &lower[..]].concat();
    assert!(!can_give_two_leases(5, &steps));
}

#[test]
fn a_mesh_whose_number_is_lowered_first_can_have_two_leases() {
    assert!(can_give_two_leases(
        5,
        &[("ana", Some(3)), ("bob", Some(3))]
    ));
}
