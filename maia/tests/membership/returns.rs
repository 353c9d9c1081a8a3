//! Member lists and leaders during many restarts and long runs.

use maia::sim::{OlderNode, Sim};
use maia::view::Status::Alive;
use maia::{Command, Config, Event, Limits, MemberEvent};
use std::time::Duration;
use wait::search_size;

const FIVE: [&str; 5] = ["ana", "bob", "cid", "dan", "eve"];

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// The node with the greatest id starts and crashes thirty times, with the same id or with a new one each time.
#[test]
fn a_flapping_node_changes_the_leader_at_most_once() {
    for same_id in [false, true] {
        for (up, down) in [(1, 1), (4, 0), (7, 1), (7, 20), (7, 45)] {
            let mut mesh = Sim::new(2, &FIVE);
            mesh.run_for(secs(20));
            let before = FIVE.map(|by| leader_changes(&mesh, by));
            for _ in 0..30 {
                match same_id {
                    true => mesh.start_as("zoe", "zoe", &["ana"]),
                    false => mesh.start("zoe", &["ana"]),
                }
                mesh.run_for(secs(up));
                mesh.crash("zoe");
                mesh.run_for(secs(down));
            }
            for (by, before) in FIVE.iter().zip(before) {
                let changes = leader_changes(&mesh, by) - before;
                let case = format!("same id {same_id}, {up} s up, {down} s down");
                assert!(changes <= 1, "{changes} changes at {by}: {case}");
            }
        }
    }
}

/// How often the leader of `by` changed.
fn leader_changes(mesh: &Sim, by: &str) -> usize {
    let changes = mesh
        .events()
        .iter()
        .filter(|r| r.by == by && matches!(r.event, Event::LeaderChanged { .. }));
    changes.count()
}

/// One round after a restart, no node sees the old id as alive, and all requests to the address go to the new node.
#[test]
fn requests_reach_only_running_nodes_after_many_restarts() {
    for same_id in [false, true] {
        let mut mesh = Sim::new(1, &FIVE);
        mesh.run_for(secs(20));
        for restart in 0..search_size(120, 1_000) {
            let name = FIVE[1 + restart % 4];
            let old = mesh.id(name).expect("it runs").clone();
            mesh.crash(name);
            mesh.run_for(Duration::from_millis(100 * (restart as u64 % 30)));
            match same_id {
                true => mesh.start_as(name, name, &["ana"]),
                false => mesh.start(name, &["ana"]),
            }
            mesh.run_for(secs(2));
            let new = mesh.id(name).expect("it runs").clone();
            for by in FIVE.iter().filter(|by| **by != name) {
                if old != new {
                    assert_ne!(mesh.belief_in(by, &old), Some(Alive), "{by}, {restart}");
                }
                let view = mesh.node(by).expect("it runs").view();
                let routable = view.members.iter().filter(|seen| seen.takes_requests());
                let at_address: Vec<_> = routable
                    .filter(|seen| *seen.url() == mesh.url(name))
                    .map(|seen| seen.id())
                    .collect();
                assert_eq!(at_address, [&new], "{by} after restart {restart}");
            }
        }
        assert!(mesh.run_until(secs(10), Sim::is_whole).is_some());
    }
}

/// The nodes delete tombstones at different times, and a 0.40 node has none. It is also isolated until most tombstones
/// have expired, and then reports the removed members again.
#[test]
#[ignore = "slow"]
fn ten_hours_of_old_gossip_do_not_bring_back_a_removed_member() {
    let mut mesh = Sim::empty(6, Config::default());
    for (place, name) in FIVE.iter().enumerate() {
        let minutes = [1, 2, 10, 30, 60][place];
        mesh.config().forget_after = secs(60 * minutes);
        mesh.config().limits = Limits {
            remember_for: secs(5 * 60 * minutes),
            ..Limits::default()
        };
        mesh.start(name, if place == 0 { &[] } else { &["ana"] });
    }
    mesh.reserve("old");
    let old = OlderNode::new("old", &mesh.url("old"), Some(mesh.url("ana")), 6);
    mesh.place("old", old);
    mesh.run_for(secs(30));
    let bob = mesh.id("bob").expect("it runs").clone();
    let cid = mesh.id("cid").expect("it runs").clone();
    mesh.leave("bob");
    mesh.run_for(secs(17));
    mesh.crash("cid");
    mesh.run_for(secs(45));
    mesh.command("dan", Command::Forget(cid.clone()));
    mesh.run_for(secs(600));
    mesh.crash("bob");
    for minute in 0..600 {
        match minute {
            100 => mesh.isolate("old"),
            250 => mesh.heal(),
            400 => mesh.restart("eve"),
            _ => {}
        }
        mesh.run_for(secs(60));
        for by in ["ana", "dan", "eve"] {
            for removed in [&bob, &cid] {
                let belief = mesh.belief_in(by, removed);
                assert_ne!(
                    belief,
                    Some(Alive),
                    "{by} sees {removed} after {minute} minutes"
                );
            }
            let view = mesh.node(by).expect("it runs").view();
            let shows_bob = view.member(&bob).is_some_and(|seen| seen.confirmed);
            assert!(!shows_bob, "{by} lists {bob} after {minute} minutes");
        }
    }
    let recovered = mesh.events().iter().filter(|r| match &r.event {
        Event::Recovered(MemberEvent { id, .. }) => *id == bob || *id == cid,
        _ => false,
    });
    assert_eq!(recovered.count(), 0);
}
