//! Which addresses a node calls: its seeds, the members that it had, and none that has left the mesh for good.

use maia::sim::Sim;
use maia::view::Status::{Alive, Dead};
use maia::{Command, Config, Event, View};
use std::sync::Arc;
use std::time::Duration;

const THREE: [&str; 3] = ["ana", "bob", "eve"];

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn formed(seed: u64, names: &[&str]) -> Sim {
    let mut mesh = Sim::new(seed, names);
    mesh.run_for(secs(20));
    mesh
}

fn view(mesh: &Sim, name: &str) -> Arc<View> {
    mesh.node(name).expect("it runs").view()
}

fn restart_with_members(mesh: &mut Sim, name: &str) {
    mesh.store_members(name);
    mesh.restart(name);
}

fn leave_for_good(mesh: &mut Sim, name: &str) {
    mesh.command(name, Command::Decommission);
    mesh.leave(name);
    mesh.run_for(secs(1));
}

fn calls_in_a_minute(mesh: &mut Sim, name: &str) -> u64 {
    let before = mesh.calls_to(name);
    mesh.run_for(secs(60));
    mesh.calls_to(name) - before
}

#[test]
fn a_restarted_node_without_seeds_has_joined_only_when_it_knows_its_members() {
    for seed in 0..10 {
        let mut mesh = formed(seed, &THREE);
        // One of them has a new id, and knows nobody.
        mesh.store_members("ana");
        mesh.crash("ana");
        mesh.restart("bob");
        mesh.restart("ana");
        assert!(!view(&mesh, "ana").joined && view(&mesh, "ana").leader.is_none());
        let took = mesh.run_until(secs(1), |mesh| view(mesh, "ana").joined);
        assert!(took.is_some_and(|took| took < Duration::from_millis(50)));
        assert_eq!(mesh.node("ana").expect("it runs").present(), 2);
    }
}

#[test]
fn a_seed_that_restarts_without_its_folder_hears_of_a_member_within_a_round() {
    for (seed, has_left) in (0..10).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut mesh = formed(seed, &["ana", "bob"]);
        if has_left {
            mesh.leave("ana");
        }
        mesh.run_for(Duration::from_millis(100 + 200 * seed));
        mesh.restart("ana");
        let limit = Config::default().gossip_interval + Duration::from_millis(200);
        let took = mesh.run_until(limit, |mesh| mesh.belief("ana", "bob") == Some(Alive));
        assert!(took.is_some(), "seed {seed}, has left: {has_left}");
    }
}

#[test]
fn a_node_whose_former_members_are_off_starts_a_mesh_and_keeps_looking() {
    let mut mesh = formed(1, &["ana", "bob"]);
    mesh.isolate("bob");
    mesh.start("bob", &[]);
    restart_with_members(&mut mesh, "ana");
    assert!(
        mesh.run_until(secs(4), |mesh| view(mesh, "ana").joined)
            .is_some()
    );
    mesh.run_for(secs(60));
    mesh.heal();
    assert!(mesh.run_until(secs(6), Sim::agrees_on_members).is_some());
}

#[test]
fn a_stranger_at_the_address_of_a_former_member_stays_outside() {
    let mut mesh = formed(2, &["ana", "bob"]);
    mesh.store_members("ana");
    mesh.crash("ana");
    mesh.start_named("bob", "stranger", &[]);
    mesh.restart("ana");
    mesh.run_for(secs(1));
    assert!(view(&mesh, "ana").joined);
    assert_eq!(calls_in_a_minute(&mut mesh, "bob"), 0);
    assert_eq!(
        (mesh.belief("ana", "bob"), mesh.belief("bob", "ana")),
        (None, None)
    );
}

#[test]
fn no_member_calls_a_node_that_has_left_for_good() {
    let mut mesh = formed(3, &THREE);
    restart_with_members(&mut mesh, "bob");
    mesh.start("cid", &["ana", "eve"]);
    mesh.run_for(secs(10));
    leave_for_good(&mut mesh, "eve");
    mesh.crash("eve");
    assert_eq!(calls_in_a_minute(&mut mesh, "eve"), 0);
    let forgotten = Event::AddressForgotten(mesh.url("eve"));
    let by = mesh.events().iter().filter(|it| it.event == forgotten);
    assert_eq!(by.count(), 3);
}

#[test]
fn a_former_member_that_was_shut_down_is_still_called() {
    let mut mesh = formed(4, &THREE);
    restart_with_members(&mut mesh, "bob");
    mesh.run_for(secs(10));
    mesh.leave("eve");
    mesh.run_for(secs(1));
    mesh.crash("eve");
    mesh.run_for(secs(120));
    mesh.start("eve", &[]);
    assert!(mesh.run_until(secs(6), Sim::agrees_on_members).is_some());
}

#[test]
fn no_member_calls_a_node_that_one_of_them_has_forgotten() {
    for wait in [40, 600] {
        let mut mesh = formed(5, &THREE);
        mesh.crash("eve");
        mesh.run_for(secs(wait));
        let eve = mesh.id("eve").expect("it ran").clone();
        mesh.command("ana", Command::Forget(eve));
        mesh.run_for(secs(5));
        assert_eq!(calls_in_a_minute(&mut mesh, "eve"), 0, "after {wait} s");
    }
}

#[test]
fn a_forgotten_node_that_returns_is_looked_for_again() {
    let mut mesh = formed(6, &THREE);
    mesh.isolate("eve");
    mesh.run_for(secs(40));
    let eve = mesh.id("eve").expect("it runs").clone();
    mesh.command("ana", Command::Forget(eve));
    mesh.run_for(secs(5));
    mesh.heal();
    assert!(mesh.run_until(secs(10), Sim::is_whole).is_some());
    mesh.run_for(secs(5));
    mesh.crash("eve");
    mesh.run_for(secs(40));
    assert_eq!(mesh.belief("bob", "eve"), Some(Dead));
    assert!(calls_in_a_minute(&mut mesh, "eve") >= 50);
}

#[test]
fn a_member_that_missed_the_leave_does_not_merge_the_two_meshes() {
    let mut mesh = formed(7, &THREE);
    mesh.store_members("bob");
    mesh.crash("bob");
    leave_for_good(&mut mesh, "eve");
    mesh.start("production", &[]);
    mesh.store_members("eve");
    mesh.start("eve", &["production"]);
    mesh.run_for(secs(60));
    mesh.restart("bob");
    mesh.run_for(secs(30));
    assert_eq!(mesh.node("production").expect("it runs").present(), 1);
    assert_eq!(mesh.belief("ana", "bob"), Some(Alive));
    assert!(
        view(&mesh, "bob")
            .seeds
            .iter()
            .all(|seed| seed.url != mesh.url("eve"))
    );
}

#[test]
fn a_member_can_follow_a_node_into_its_new_mesh() {
    let mut mesh = formed(8, &THREE);
    mesh.start("production", &[]);
    for (name, seed) in [("eve", "production"), ("bob", "eve")] {
        leave_for_good(&mut mesh, name);
        mesh.store_members(name);
        mesh.start(name, &[seed]);
        mesh.run_for(secs(60));
    }
    assert_eq!(mesh.node("production").expect("it runs").present(), 2);
    assert_eq!(mesh.node("ana").expect("it runs").present(), 0);
}

#[test]
fn a_node_that_was_restarted_after_it_left_rejoins_when_it_is_told_to() {
    let mut mesh = formed(9, &THREE);
    leave_for_good(&mut mesh, "eve");
    mesh.store_members("eve");
    mesh.start("eve", &[]);
    mesh.run_for(secs(60));
    assert_eq!(mesh.belief("ana", "eve"), None);
    mesh.rejoin("eve");
    assert!(mesh.run_until(secs(1), Sim::agrees_on_members).is_some());
}

#[test]
fn a_node_that_rejoins_after_long_does_not_trust_its_old_members() {
    let mut mesh = formed(10, &THREE);
    leave_for_good(&mut mesh, "ana");
    mesh.isolate("eve");
    mesh.run_for(secs(64));
    assert_eq!(view(&mesh, "ana").members.len(), 1);
    mesh.rejoin("ana");
    let names_eve = |mesh: &Sim| mesh.leader("ana") == Some("eve");
    assert_eq!(mesh.run_until(secs(20), names_eve), None);
    assert_eq!(mesh.leader("ana"), Some("bob"));
    assert_eq!(mesh.belief("bob", "ana"), Some(Alive));
}

#[test]
fn a_missing_seed_is_called_in_each_round_however_many_members_have_died() {
    let mut mesh = Sim::empty(11, Config::default());
    mesh.start("gateway", &[]);
    mesh.start("worker", &["gateway"]);
    for n in 0..16 {
        mesh.start(&format!("n{n}"), &["gateway"]);
    }
    mesh.run_for(secs(20));
    (0..16).for_each(|n| mesh.crash(&format!("n{n}")));
    mesh.run_for(secs(40));
    mesh.leave("gateway");
    mesh.run_for(secs(1));
    mesh.crash("gateway");
    assert_eq!(calls_in_a_minute(&mut mesh, "gateway"), 30);
}
