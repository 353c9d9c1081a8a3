//! What a node does that the policies of others reject.

use super::{is_rejected, rejections, secs};
use maia::sim::Sim;
use maia::view::SeedFailure;
use maia::{Config, Member};

/// eve leads, and dan is next.
const NAMES: [&str; 5] = ["ana", "bob", "cat", "dan", "eve"];

fn start(names: &[&str]) -> Sim {
    let mut mesh = Sim::new(1, names);
    mesh.run_for(secs(60));
    assert!(mesh.is_whole());
    mesh
}

fn leaders(mesh: &Sim) -> Vec<&str> {
    mesh.acting_leaders()
        .into_iter()
        .map(|(name, _)| name)
        .collect()
}

#[track_caller]
fn assert_only_eve_leads(mesh: &mut Sim) {
    let changed = mesh.run_until(secs(90), |mesh| leaders(mesh) != ["eve"]);
    assert_eq!(changed, None, "{:?}", leaders(mesh));
}

fn with_wrong_list_at_cat() -> Sim {
    let mut mesh = start(&NAMES);
    for name in NAMES {
        mesh.deny("cat", name);
    }
    mesh.run_for(secs(60));
    mesh
}

#[test]
fn a_follower_does_not_lead_while_its_ban_is_rolled_out_or_after_a_restart() {
    let mut mesh = start(&NAMES);
    for by in NAMES.into_iter().rev() {
        mesh.deny(by, "dan");
        assert_only_eve_leads(&mut mesh);
    }
    assert_eq!(rejections(&mesh, "dan").len(), 1);

    mesh.restart("dan");
    assert_only_eve_leads(&mut mesh);
    let view = mesh.node("dan").expect("it runs").view();
    assert!(view.is_rejected());
    assert_eq!(
        view.seed_failure(&mesh.url("ana")),
        Some(SeedFailure::NotAdmitted)
    );
}

/// Forty members, which have just banned one of them.
fn large_mesh_with_ban_of(banned: &str) -> Sim {
    let names: Vec<String> = (10..50).map(|number| format!("n{number}")).collect();
    let mut mesh = start(&names.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(leaders(&mesh), ["n49"]);
    for by in &names {
        mesh.deny(by, banned);
    }
    mesh
}

#[test]
fn a_follower_among_many_members_learns_of_its_ban_within_three_rounds() {
    let mut mesh = large_mesh_with_ban_of("n20");
    mesh.run_for(secs(6));
    assert_eq!(rejections(&mesh, "n20").len(), 1);
}

#[test]
fn a_banned_leader_of_many_members_stops_before_the_next_one_begins() {
    let mut mesh = large_mesh_with_ban_of("n49");
    assert_eq!(
        mesh.run_until(secs(10), |mesh| leaders(mesh).len() > 1),
        None
    );
    assert!(is_rejected(&mesh, "n49"));
    assert_eq!(leaders(&mesh), ["n48"]);
}

#[test]
fn one_wrong_list_stops_no_healthy_member() {
    let mesh = with_wrong_list_at_cat();
    for name in NAMES {
        assert_eq!(rejections(&mesh, name), [""; 0]);
    }
    assert!(leaders(&mesh).contains(&"eve"));
}

#[test]
fn a_member_with_a_wrong_list_returns_after_a_restart_at_another_address() {
    let mut mesh = with_wrong_list_at_cat();
    let id = mesh.id("cat").expect("it runs").to_string();
    mesh.crash("cat");
    mesh.run_for(secs(5));
    mesh.start_as("moved", &id, &["ana"]);
    mesh.run_for(secs(20));
    assert!(mesh.is_whole());
    let view = mesh.node("ana").expect("it runs").view();
    assert!(view.members.iter().all(|member| member.takes_requests()));
}

#[test]
fn a_node_leads_again_after_the_end_of_its_only_member_that_rejected_it() {
    let mut mesh = start(&["ana", "bob"]);
    mesh.deny("ana", "bob");
    mesh.run_for(secs(60));
    assert_eq!(leaders(&mesh), ["ana"]);
    mesh.crash("ana");
    mesh.run_for(secs(45));
    assert_eq!(leaders(&mesh), ["bob"]);
}

#[test]
fn two_nodes_that_reject_each_other_are_two_meshes() {
    let mut mesh = start(&["ana", "bob"]);
    mesh.deny("ana", "bob");
    mesh.deny("bob", "ana");
    mesh.run_for(secs(60));
    assert_eq!(leaders(&mesh), ["ana", "bob"]);
}

#[test]
fn a_lone_leader_goes_on_when_a_stranger_at_its_seed_rejects_it() {
    let mut mesh = Sim::empty(1, Config::default());
    mesh.reserve("bob");
    mesh.start("eve", &["bob"]);
    mesh.run_for(secs(60));
    mesh.deny("bob", "eve");
    mesh.deny("eve", "bob");
    mesh.start("bob", &["eve"]);
    assert_only_eve_leads(&mut mesh);
}

#[test]
fn the_last_member_leads_although_a_stranger_at_its_seed_rejects_it() {
    let mut mesh = start(&["ana"]);
    mesh.deny("ana", "bob");
    mesh.start("eve", &[]);
    mesh.start("bob", &["ana", "eve"]);
    mesh.run_for(secs(60));
    mesh.crash("eve");
    mesh.run_for(secs(60));
    assert_eq!(leaders(&mesh), ["ana", "bob"]);
}

/// Starts a node that keeps its id, and admits only its own schema. Its name stands for the schema.
fn start_with_schema<const SCHEMA: u8>(mesh: &mut Sim, machine: &str, seeds: &[&str]) {
    mesh.set_rules(|node| {
        node.merge_policy(|member: &Member| member.name().as_str() == format!("v{SCHEMA}"))
    });
    mesh.set_name(machine, &format!("v{SCHEMA}"));
    mesh.start_as(machine, machine, seeds);
}

fn with_old_schema(seed: u64, names: &[&str]) -> Sim {
    let mut mesh = Sim::empty(seed, Config::default());
    for name in names {
        start_with_schema::<7>(&mut mesh, name, names);
    }
    mesh.run_for(secs(40));
    assert!(mesh.is_whole());
    mesh
}

#[test]
fn the_old_half_of_a_pair_leads_while_the_other_has_a_new_schema() {
    let ends: [fn(&mut Sim, &str); 3] = [Sim::leave, Sim::crash, |mesh, name| {
        mesh.store_members(name);
        mesh.crash(name);
    }];
    for updated in ["bob", "zoe"] {
        for end in ends {
            for downtime in [1, 3, 60] {
                let pair = ["eve", updated];
                let mut mesh = with_old_schema(downtime, &pair);
                end(&mut mesh, updated);
                mesh.run_for(secs(downtime));
                start_with_schema::<8>(&mut mesh, updated, &pair);
                mesh.run_for(secs(40));
                assert_only_eve_leads(&mut mesh);
                assert_eq!(rejections(&mesh, "eve"), [""; 0]);

                start_with_schema::<8>(&mut mesh, "eve", &pair);
                mesh.run_for(secs(40));
                assert!(mesh.is_whole() && leaders(&mesh).len() == 1);
            }
        }
    }
}

#[test]
fn the_last_member_with_the_old_schema_stops_when_an_updated_one_leads() {
    let names = ["ana", "bob", "eve"];
    let mut mesh = with_old_schema(1, &names);
    for name in ["eve", "bob"] {
        mesh.leave(name);
        mesh.run_for(secs(3));
        start_with_schema::<8>(&mut mesh, name, &names);
        mesh.run_for(secs(40));
    }
    assert_only_eve_leads(&mut mesh);
}

#[test]
fn a_banned_process_does_not_lead_when_its_fleet_is_replaced() {
    let names = ["ana", "dan", "eve"];
    for has_new_schema in [false, true] {
        let mut mesh = Sim::empty(1, Config::default());
        for name in ["ana", "eve"] {
            mesh.set_name(name, "v7");
            mesh.start_as(name, name, &names);
        }
        mesh.set_rules(|node| node.merge_policy(|member: &Member| member.name().as_str() != "v8"));
        mesh.start("dan", &names);
        mesh.set_rules(|node| node);
        mesh.run_for(secs(40));
        mesh.deny("ana", "dan");
        mesh.deny("eve", "dan");
        mesh.run_for(secs(60));
        for name in ["ana", "eve"] {
            mesh.set_name(name, if has_new_schema { "v8" } else { "v7" });
            mesh.start_as(name, name, &names);
            let led = mesh.run_until(secs(90), |mesh| leaders(mesh).contains(&"dan"));
            assert_eq!(led, None);
        }
        assert_only_eve_leads(&mut mesh);
    }
}
