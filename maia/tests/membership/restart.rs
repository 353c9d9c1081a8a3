//! Nodes that restart with the same address, name or id, and nodes that change their address.

use maia::message::MeshRequest;
use maia::sim::Sim;
use maia::view::Status::{Alive, Suspect};
use maia::{Command, Event};
use std::collections::BTreeSet;
use std::time::Duration;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// One round after a restart, no node sees the old id as alive or sends requests to it.
#[test]
fn old_ids_are_not_alive_after_a_thousand_restarts() {
    let restarts = if cfg!(debug_assertions) { 200 } else { 1_000 };
    let names = ["ana", "bob", "cid", "dan"];
    let mut mesh = Sim::new(1, &names);
    mesh.run_for(secs(20));
    for restart in 0..restarts {
        let name = names[1 + restart % 3];
        let old = mesh.id(name).expect("it runs").clone();
        mesh.crash(name);
        mesh.run_for(Duration::from_millis(100 * (restart as u64 % 30)));
        mesh.restart(name);
        mesh.run_for(secs(2));
        for observer in names.iter().filter(|observer| **observer != name) {
            let old_status = mesh.belief_in(observer, &old);
            assert_ne!(
                old_status,
                Some(Alive),
                "{observer} after restart {restart}"
            );
            let view = mesh.node(observer).expect("it runs").view();
            let routable = view
                .members
                .iter()
                .filter(|seen| seen.takes_requests() && *seen.url() == mesh.url(name));
            for seen in routable {
                assert_eq!(
                    Some(seen.id()),
                    mesh.id(name),
                    "{observer} would send requests to an old id after restart {restart}"
                );
            }
        }
    }
    assert!(mesh.run_until(secs(10), Sim::is_whole).is_some());
    let conflicts = mesh
        .events()
        .iter()
        .filter(|r| matches!(r.event, Event::AddressConflict { .. }));
    assert_eq!(conflicts.count(), 0);
}

/// The id is fixed and the clock was set back. So the record looks older than the last one.
#[test]
fn a_restarted_node_is_seen_although_its_clock_was_set_back() {
    for left in [false, true] {
        let mut mesh = Sim::new(2, &["ana", "bob"]);
        mesh.start_as("cid", "fixed", &["ana"]);
        mesh.run_for(secs(20));
        if left {
            mesh.leave("cid");
            mesh.run_for(secs(3));
        }
        mesh.crash("cid");
        mesh.set_wall_off("cid", -30 * 24 * 3_600_000);
        mesh.run_for(secs(3));
        mesh.start_as("cid", "fixed", &["ana"]);
        assert!(
            mesh.run_until(secs(10), Sim::is_whole).is_some(),
            "left: {left}, {:#?}",
            mesh.events()
        );
    }
}

/// The forged record has a new id and the address of `bob`.
#[test]
fn a_forged_record_does_not_replace_the_member_at_its_address() {
    let mut mesh = Sim::new(3, &["ana", "bob", "cid"]);
    mesh.run_for(secs(20));
    for round in 0..60 {
        let forged = Sim::forged(&format!("thief{round}"), mesh.url("bob").as_str());
        mesh.inject("ana", None, MeshRequest::Gossip(vec![forged].into()));
        mesh.run_for(secs(1));
        assert!(mesh.is_whole(), "in round {round}");
    }
    let replacements = mesh.events().iter().filter(|r| {
        matches!(
            r.event,
            Event::Replaced { .. } | Event::AddressConflict { .. }
        )
    });
    assert_eq!(replacements.count(), 0);
}

#[test]
fn a_restarted_node_replaces_its_suspect_predecessor() {
    let mut mesh = Sim::new(4, &["ana", "bob", "cid"]);
    mesh.run_for(secs(20));
    let old = mesh.id("cid").expect("it runs").clone();
    mesh.crash("cid");
    mesh.run_for(secs(20));
    assert_eq!(mesh.belief_in("ana", &old), Some(Suspect));
    mesh.restart("cid");
    assert!(mesh.run_until(secs(5), Sim::is_whole).is_some());
    assert_eq!(mesh.belief_in("ana", &old), None);
}

/// A container can get another address while it runs.
#[test]
fn a_node_that_moves_is_found_at_its_new_address() {
    let mut mesh = Sim::new(5, &["ana", "bob", "cid", "dan"]);
    mesh.run_for(secs(20));
    let cid = mesh.id("cid").expect("it runs").clone();
    mesh.alias("elsewhere", "cid");
    let url = mesh.url("elsewhere");
    mesh.command("cid", Command::Url(url.clone()));
    let is_found = |mesh: &Sim| {
        ["ana", "bob", "dan"].into_iter().all(|observer| {
            let view = mesh.node(observer).expect("it runs").view();
            view.member(&cid)
                .is_some_and(|cid| *cid.url() == url && cid.verified)
        })
    };
    assert!(mesh.run_until(secs(10), is_found).is_some());
}

#[test]
fn two_nodes_that_share_an_address_are_reported() {
    let mut mesh = Sim::new(6, &["ana", "bob", "cid"]);
    mesh.run_for(secs(20));
    for _ in 0..4 {
        mesh.start_as("cid", "one", &["ana"]);
        mesh.run_for(secs(5));
        mesh.start_as("cid", "other", &["ana"]);
        mesh.run_for(secs(5));
    }
    let conflicts = mesh
        .events()
        .iter()
        .filter(|r| matches!(r.event, Event::AddressConflict { .. }));
    assert!(conflicts.count() > 0, "{:#?}", mesh.events());
}

/// The loop in the documentation of `Events::recv`. Fixed ids that alternate give conflicts instead of replacements.
#[test]
fn a_copy_of_the_member_list_follows_restarts_at_one_address() {
    let mut mesh = Sim::new(7, &["ana", "bob"]);
    mesh.run_for(secs(20));
    for id in ["one", "two", "one", "two", "three"] {
        mesh.start_as("bob", id, &["ana"]);
        mesh.run_for(secs(5));
    }
    let mut copy = BTreeSet::new();
    for reported in mesh.events().iter().filter(|it| it.by == "ana") {
        match &reported.event {
            Event::Joined(member) | Event::Recovered(member) => copy.insert(&member.id),
            Event::Dead(member) | Event::Left(member) | Event::Forgotten(member) => {
                copy.remove(&member.id)
            }
            _ => continue,
        };
    }
    assert_eq!(copy, BTreeSet::from([mesh.id("bob").expect("it runs")]));
}
