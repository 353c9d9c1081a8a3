//! An instance that calls the members, while none of them can call it.

use maia::message::MeshRequest;
use maia::sim::Sim;
use maia::{Config, Event, View};
use std::sync::Arc;
use std::time::Duration;

const NAMES: [&str; 3] = ["ana", "bob", "cat"];

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn start() -> Sim {
    let mut mesh = Sim::new(1, &NAMES);
    mesh.run_for(secs(40));
    mesh
}

fn close_port_of_zoe(mesh: &mut Sim) {
    for name in NAMES {
        mesh.block(name, "zoe");
    }
}

fn view(mesh: &Sim, name: &str) -> Arc<View> {
    mesh.node(name).expect("it runs").view()
}

/// The nodes that have reported that no member reaches them.
fn reporters(mesh: &Sim) -> Vec<&str> {
    let mut names = Vec::new();
    for reported in mesh.events() {
        if let Event::Unreached { url, .. } = &reported.event {
            assert_eq!(*url, mesh.url(&reported.by));
            names.push(reported.by.as_str());
        }
    }
    names
}

#[test]
fn an_instance_behind_a_firewall_does_not_take_the_lease_from_the_leader() {
    let mut mesh = start();
    let term = view(&mesh, "cat").lease().expect("cat leads").term();
    close_port_of_zoe(&mut mesh);
    mesh.start("zoe", &["ana"]);
    let disturbed = mesh.run_until(secs(180), |mesh| {
        mesh.acting_leaders() != [("cat", term)] || view(mesh, "cat").leads_for().is_none()
    });
    assert_eq!(disturbed, None, "{:?}", mesh.acting_leaders());
}

#[test]
fn an_instance_that_nobody_reaches_learns_of_it_once_each_time() {
    let mut mesh = start();
    close_port_of_zoe(&mut mesh);
    mesh.start("zoe", &["ana"]);
    mesh.run_for(secs(8));
    assert_eq!(reporters(&mesh), ["zoe"]);
    // An operator is no member.
    mesh.inject("zoe", None, MeshRequest::State);
    mesh.run_for(secs(120));
    assert!(view(&mesh, "zoe").is_unreached());
    assert_eq!(view(&mesh, "zoe").last_called(), None);

    let repaired = mesh.now();
    mesh.heal();
    mesh.run_for(secs(10));
    assert!(!view(&mesh, "zoe").is_unreached());
    assert!(view(&mesh, "zoe").last_called() > Some(repaired));

    close_port_of_zoe(&mut mesh);
    mesh.run_for(secs(35));
    assert_eq!(reporters(&mesh), ["zoe", "zoe"]);

    for name in NAMES {
        mesh.crash(name);
    }
    mesh.run_for(secs(35));
    assert!(!view(&mesh, "zoe").is_unreached());
}

#[test]
fn other_faults_are_not_taken_for_a_firewall() {
    let faults: [fn(&mut Sim, &str); 6] = [
        Sim::pause,
        Sim::suspend,
        Sim::isolate,
        Sim::leave,
        |mesh, name| ["ana", "bob"].iter().for_each(|by| mesh.deny(by, name)),
        |mesh, _| ["ana", "bob"].iter().for_each(|other| mesh.crash(other)),
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        for seconds in [10, 29, 33, 120] {
            let mut mesh = start();
            fault(&mut mesh, "cat");
            mesh.run_for(secs(seconds));
            mesh.heal();
            mesh.resume("cat");
            mesh.rejoin("cat");
            mesh.run_for(secs(60));
            assert_eq!(reporters(&mesh), [""; 0], "fault {number}, {seconds} s");
        }
    }
}

#[test]
fn a_member_that_gossips_seldom_is_not_taken_for_a_firewall() {
    let quick = Config {
        gossip_interval: Duration::from_millis(50),
        failure_timeout: Duration::from_millis(500),
        dead_timeout: secs(1),
        ..Config::default()
    };
    let slow = Config::default();
    for seed in 0..8 {
        for (first, second) in [(&slow, &quick), (&quick, &slow)] {
            let mut mesh = Sim::empty(seed, first.clone());
            mesh.start("ana", &[]);
            *mesh.config() = second.clone();
            mesh.start("bob", &["ana"]);
            mesh.run_for(secs(20));
            assert!(mesh.agrees_on_members());
            assert_eq!(reporters(&mesh), [""; 0]);
        }
    }
}
