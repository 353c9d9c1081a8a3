//! When an instance is ready, and what a seed that refuses it changes.

use maia::message::{RejectionCause, RequestError};
use maia::node::Input;
use maia::sim::Sim;
use maia::{Command, Config, View};
use std::sync::Arc;
use std::time::Duration;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn view(mesh: &Sim, name: &str) -> Arc<View> {
    mesh.node(name).expect("it runs").view()
}

fn is_ready(mesh: &Sim, name: &str) -> bool {
    view(mesh, name).is_ready()
}

fn leads(mesh: &Sim, name: &str) -> bool {
    let leaders = mesh.acting_leaders();
    leaders.iter().any(|(leader, _)| *leader == name)
}

#[track_caller]
fn assert_throughout(mesh: &mut Sim, time: Duration, holds: impl Fn(&Sim) -> bool) {
    assert_eq!(mesh.run_until(time, |mesh| !holds(mesh)), None);
}

fn start_in_other_mesh(mesh: &mut Sim, name: &str, seeds: &[&str]) {
    let own = std::mem::replace(&mut mesh.config().mesh, "other".parse().expect("a name"));
    mesh.start(name, seeds);
    mesh.config().mesh = own;
}

#[test]
fn an_instance_is_ready_from_its_join_until_it_drains_or_leaves() {
    let mut mesh = Sim::new(1, &["ana", "bob"]);
    assert!(is_ready(&mesh, "ana") && !is_ready(&mesh, "bob"));
    mesh.run_for(secs(1));
    assert!(is_ready(&mesh, "bob"));
    for (command, expected) in [(Command::Drain, false), (Command::Undrain, true)] {
        mesh.command("bob", command);
        mesh.run_for(secs(1));
        assert_eq!(is_ready(&mesh, "bob"), expected);
    }
    mesh.leave("bob");
    mesh.run_for(secs(1));
    assert!(!is_ready(&mesh, "bob"));
    assert!(!View::default().is_ready());
}

#[test]
fn the_first_instance_is_ready_when_all_its_seeds_are_silent_although_it_has_no_majority() {
    let config = Config {
        expected_nodes: Some(3),
        ..Config::default()
    };
    let mut mesh = Sim::empty(1, config);
    mesh.reserve("bob");
    mesh.reserve("eve");
    mesh.start("ana", &["ana", "bob", "eve"]);
    mesh.cut_one_way("ana", "eve");
    // One seed refuses the connection at once, and the request to the other one must time out.
    assert_throughout(&mut mesh, secs(2), |mesh| !is_ready(mesh, "ana"));
    mesh.run_for(secs(2));
    assert_throughout(&mut mesh, secs(60), |mesh| is_ready(mesh, "ana"));
    assert!(!view(&mesh, "ana").quorum_problems().is_empty());
}

#[test]
fn an_instance_that_waits_for_its_seeds_is_ready_after_the_first_list() {
    let config = Config {
        seeds_follow: true,
        ..Config::default()
    };
    let mut mesh = Sim::empty(1, config);
    mesh.start("ana", &[]);
    assert_throughout(&mut mesh, secs(30), |mesh| !is_ready(mesh, "ana"));
    mesh.command("ana", Command::Seeds(Vec::new()));
    mesh.run_for(secs(1));
    assert!(is_ready(&mesh, "ana"));
}

#[test]
fn an_instance_that_no_member_reaches_or_admits_is_not_ready() {
    let faults: [fn(&mut Sim); 2] = [
        |mesh| mesh.block("ana", "bob"),
        |mesh| mesh.deny("ana", "bob"),
    ];
    for fault in faults {
        let mut mesh = Sim::new(1, &["ana", "bob"]);
        mesh.run_for(secs(20));
        fault(&mut mesh);
        mesh.run_for(secs(60));
        assert!(is_ready(&mesh, "ana") && !is_ready(&mesh, "bob"));
    }
}

#[test]
fn an_instance_that_its_seed_refuses_neither_leads_nor_is_ready() {
    let rejected = |cause| RequestError::Rejected {
        cause: Some(cause),
        detail: "record: it is refused".to_owned(),
    };
    for refusal in [
        RequestError::Key("its mesh has another key".to_owned()),
        RequestError::OtherMesh("other".parse().expect("a name")),
        rejected(RejectionCause::ForbiddenAddress),
        rejected(RejectionCause::NotAdmitted),
    ] {
        let mut mesh = Sim::empty(1, Config::default());
        mesh.reserve("ana");
        crate::intercepted::start_configured(
            &mut mesh,
            "bob",
            "ana",
            move |node, now, mut input| {
                if let Input::Answer { answer, .. } = &mut input {
                    *answer = Err(refusal.clone());
                }
                node.handle(now, input)
            },
        );
        assert_throughout(&mut mesh, secs(120), |mesh| {
            !is_ready(mesh, "bob") && !leads(mesh, "bob")
        });
        assert!(view(&mesh, "bob").is_rejected());
    }
}

#[test]
fn a_member_that_returns_with_another_mesh_name_does_not_stop_the_leader() {
    let mut mesh = Sim::new(1, &["ana", "bob"]);
    mesh.run_for(secs(30));
    start_in_other_mesh(&mut mesh, "ana", &["bob"]);
    assert_throughout(&mut mesh, secs(300), |mesh| {
        leads(mesh, "bob") && is_ready(mesh, "bob") && !leads(mesh, "ana")
    });
}

/// This leader has never joined, so it keeps asking its seed.
#[test]
fn a_stranger_at_the_address_of_a_seed_does_not_stop_a_lone_leader() {
    let mut mesh = Sim::empty(1, Config::default());
    mesh.reserve("ana");
    mesh.start("bob", &["ana"]);
    mesh.run_for(secs(30));
    start_in_other_mesh(&mut mesh, "ana", &[]);
    assert_throughout(&mut mesh, secs(120), |mesh| {
        leads(mesh, "bob") && is_ready(mesh, "bob")
    });
    mesh.command("bob", Command::Drain);
    mesh.run_for(secs(60));
    mesh.command("bob", Command::Undrain);
    mesh.run_for(secs(6));
    assert!(leads(&mesh, "bob") && is_ready(&mesh, "bob"));
}

#[test]
fn a_refused_instance_starts_when_a_member_arrives_or_the_stranger_has_stopped() {
    type Remedy = fn(&mut Sim);
    let remedies: [(Remedy, Duration); 2] = [
        (|mesh| mesh.start("abe", &["bob"]), secs(6)),
        (|mesh| mesh.crash("ana"), secs(40)),
    ];
    for (remedy, time) in remedies {
        let mut mesh = Sim::empty(1, Config::default());
        start_in_other_mesh(&mut mesh, "ana", &[]);
        mesh.start("bob", &["ana"]);
        assert_throughout(&mut mesh, secs(60), |mesh| !leads(mesh, "bob"));
        remedy(&mut mesh);
        mesh.run_for(time);
        assert!(leads(&mesh, "bob") && is_ready(&mesh, "bob"));
    }
}
