//! How nodes react to each kind of fault that the simulator can cause.

use maia::sim::{Lie, Sim};
use maia::view::Status::{Alive, Dead, Suspect};
use maia::{Command, Event};
use std::time::Duration;
use wait::search_size;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const FIVE: [&str; 5] = ["ana", "bob", "cid", "dan", "eve"];

/// A mesh of five nodes. The simulator checks the invariants of the protocol.
fn five(seed: u64) -> Sim {
    let mut mesh = Sim::new(seed, &FIVE);
    mesh.watch();
    mesh.run_for(secs(20));
    assert!(mesh.is_whole());
    mesh
}

fn assert_no_violations(mesh: &Sim) {
    assert_eq!(mesh.violations(), Vec::<String>::new());
}

fn count(mesh: &Sim, wanted: fn(&Event) -> bool) -> usize {
    let events = mesh.events().iter();
    events.filter(|reported| wanted(&reported.event)).count()
}

/// Any node can get any earlier message again, even after a restart.
#[test]
fn replayed_messages_change_nothing() {
    for seed in 0..5 {
        let mut mesh = five(seed);
        mesh.network().replay = 0.3;
        mesh.run_for(secs(60));
        mesh.crash("dan");
        mesh.leave("eve");
        mesh.run_for(secs(40));
        mesh.restart("bob");
        mesh.run_for(secs(300));
        assert_eq!(mesh.belief("ana", "dan"), None, "dan was not removed");
        assert_eq!(mesh.belief("bob", "eve"), None, "eve came back");
        assert_eq!(mesh.belief("ana", "bob"), Some(Alive));
        assert_no_violations(&mesh);
    }
}

/// Rejected messages do not make a member suspect.
#[test]
fn undecodable_messages_are_rejected() {
    for seed in 0..search_size(1, 5) {
        let mut mesh = five(seed);
        mesh.network().damage = 0.1;
        mesh.network().forging = false;
        mesh.run_for(secs(300));
        assert_eq!(count(&mesh, |e| matches!(e, Event::Suspected { .. })), 0);
        assert!(mesh.is_whole());
        let counters = mesh.node("ana").expect("it runs").counters();
        assert!(counters.failed_exchanges > 10, "{counters:?}");
        assert_no_violations(&mesh);
    }
}

/// Some damaged messages can still be decoded. The owners of the records in them refute the wrong values.
#[test]
fn wrong_records_from_damaged_messages_are_refuted() {
    let mut refutations = 0;
    for seed in 0..search_size(3, 10) {
        let mut mesh = five(seed);
        mesh.network().damage = 0.1;
        mesh.run_for(secs(120));
        mesh.network().damage = 0.0;
        let whole = mesh.run_until(secs(180), Sim::is_whole);
        assert!(whole.is_some(), "seed {seed}: {:#?}", mesh.events());
        assert_no_violations(&mesh);
        refutations += count(&mesh, |e| matches!(e, Event::Refuted));
    }
    assert!(refutations > 0);
}

/// A node without enough processor time receives heartbeats late.
#[test]
fn a_starved_node_marks_no_member_as_dead() {
    for seed in 0..search_size(1, 5) {
        let mut mesh = five(seed);
        mesh.starve("eve", Some(Duration::from_millis(400)));
        mesh.run_for(secs(300));
        let dead_events = |by: &str| {
            let is_dead =
                |r: &&maia::sim::Reported| matches!(r.event, Event::Dead { .. }) && r.by == by;
            mesh.events().iter().filter(is_dead).count()
        };
        assert_eq!(dead_events("eve"), 0, "seed {seed}");
        assert_no_violations(&mesh);
        mesh.starve("eve", None);
        assert!(mesh.run_until(secs(60), Sim::is_whole).is_some());
    }
}

/// One node reports other members as suspect or dead.
#[test]
#[ignore = "slow"]
fn forged_statuses_of_other_members_have_no_effect() {
    for seed in 0..5 {
        let mut mesh = five(seed);
        mesh.restart_as_liar("eve", Lie::Statuses);
        mesh.run_for(secs(300));
        for (by, of) in FIVE[..4].iter().flat_map(|by| FIVE.map(|of| (by, of))) {
            assert_eq!(mesh.belief(by, of), Some(Alive), "{by} of {of}");
        }
        assert_eq!(count(&mesh, |e| matches!(e, Event::Refuted)), 0);
        assert_no_violations(&mesh);
    }
}

/// Nodes believe forged versions, leave messages, addresses and round numbers in the answers of a member. The owners of the
/// records refute them.
#[test]
fn forged_records_from_a_member_are_refuted() {
    for seed in 0..5 {
        let mut mesh = five(seed);
        mesh.restart_as_liar("eve", Lie::Everything);
        mesh.run_for(secs(60));
        assert!(count(&mesh, |e| matches!(e, Event::Refuted)) > 0);
        mesh.restart("eve");
        let whole = mesh.run_until(secs(180), Sim::is_whole);
        assert!(whole.is_some(), "seed {seed}: {:#?}", mesh.events());
    }
}

/// A paused process gets the waiting messages when it resumes. A suspended machine loses them, and its clock stops.
#[test]
fn a_node_rejoins_after_a_pause_or_a_suspend() {
    for seed in 0..5 {
        for suspends in [false, true] {
            let mut mesh = five(seed);
            if suspends {
                mesh.suspend("eve");
            } else {
                mesh.pause("eve");
            }
            mesh.run_for(secs(22));
            assert_eq!(mesh.belief("ana", "eve"), Some(Suspect));
            mesh.run_for(secs(38));
            assert_eq!(mesh.belief("ana", "eve"), Some(Dead));
            mesh.resume("eve");
            let whole = mesh.run_until(secs(30), Sim::is_whole);
            assert!(
                whole.is_some(),
                "seed {seed}, {suspends}: {:#?}",
                mesh.events()
            );
            assert_no_violations(&mesh);
        }
    }
}

#[test]
fn links_restored_in_another_order_leave_one_mesh() {
    for seed in 0..5_usize {
        let mut mesh = five(seed as u64);
        let mut links: Vec<(&str, &str)> = FIVE
            .iter()
            .flat_map(|from| FIVE.map(|to| (*from, to)))
            .filter(|(from, to)| from != to)
            .collect();
        for (from, to) in &links {
            mesh.cut_one_way(from, to);
            mesh.run_for(secs(5));
        }
        assert_ne!(mesh.belief("ana", "eve"), Some(Alive));
        let step = seed * 7 + 3;
        while !links.is_empty() {
            let (from, to) = links.swap_remove(step % links.len());
            mesh.mend_one_way(from, to);
            mesh.run_for(secs(5));
        }
        mesh.must_become_whole(secs(60));
        assert_no_violations(&mesh);
    }
}

/// Each part has its own leader until the partition heals.
#[test]
fn a_mesh_in_three_parts_becomes_one_again() {
    let mut mesh = five(3);
    mesh.shatter(&|name| usize::from(name > "bob") + usize::from(name > "dan"));
    mesh.run_for(secs(60));
    assert_eq!(mesh.leader("ana"), Some("bob"));
    assert_eq!(mesh.leader("cid"), Some("dan"));
    assert_eq!(mesh.leader("eve"), Some("eve"));
    mesh.heal();
    // All nodes name the same leader within two rounds.
    let has_one_leader = |mesh: &Sim| FIVE.iter().all(|by| mesh.leader(by) == Some("eve"));
    let took = mesh.run_until(secs(4), has_one_leader);
    assert!(took.is_some());
    mesh.must_become_whole(secs(20));
    assert_no_violations(&mesh);
}

/// A tick that was waiting when the node was paused arrives after it resumes, even if no message does.
#[test]
fn a_starved_node_continues_after_a_pause() {
    let rounds = |mesh: &Sim| {
        let view = mesh.node("eve").expect("it runs").view();
        view.members[0].record().version
    };
    for seed in 0..5 {
        let mut mesh = five(seed);
        mesh.isolate("eve");
        mesh.starve("eve", Some(secs(2)));
        for _ in 0..20 {
            mesh.run_for(secs(3));
            mesh.pause("eve");
            mesh.run_for(secs(2));
            mesh.resume("eve");
        }
        let before = rounds(&mesh);
        mesh.run_for(secs(20));
        assert!(rounds(&mesh) > before, "seed {seed}");
    }
}

#[test]
fn a_paused_node_gets_a_command_when_it_resumes() {
    let mut mesh = five(1);
    let drains = |mesh: &Sim| {
        let view = mesh.node("eve").expect("it runs").view();
        view.members[0].record().is_draining()
    };
    mesh.pause("eve");
    mesh.command("eve", Command::Drain);
    mesh.run_for(secs(5));
    assert!(!drains(&mesh));
    mesh.resume("eve");
    mesh.run_for(secs(1));
    assert!(drains(&mesh));
}
