//! Programs that keep their id over restarts, and two processes with one id.

use maia::sim::Sim;
use maia::{Command, Config, Event, Load, Metadata, Url};
use std::time::Duration;
use wait::search_size;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Nodes whose ids are their names. Eve leads.
fn start(seed: u64, expected_nodes: Option<usize>) -> Sim {
    let config = Config {
        expected_nodes,
        ..Config::default()
    };
    let mut mesh = Sim::empty(seed, config);
    for name in ["ana", "bob", "eve"] {
        mesh.start_as(name, name, &["ana"]);
    }
    mesh.run_for(secs(40));
    assert_eq!(mesh.acting_leaders()[0].0, "eve");
    mesh
}

/// The updates that ana reports in the next minute, all of which must be about eve.
fn next_updates(mesh: &mut Sim) -> Vec<(Url, bool)> {
    let seen = mesh.events().len();
    mesh.run_for(secs(60));
    let mut updates = Vec::new();
    for reported in mesh.events()[seen..].iter().filter(|it| it.by == "ana") {
        if let Event::Updated {
            id,
            url,
            may_have_restarted,
            ..
        } = &reported.event
        {
            assert_eq!(id.as_str(), "eve");
            updates.push((url.clone(), *may_have_restarted));
        }
    }
    updates
}

/// The machines that have reported a duplicate, each with the address of that.
fn duplicates(mesh: &Sim) -> Vec<(&str, Url)> {
    let mut found = Vec::new();
    for reported in mesh.events() {
        if let Event::DuplicateId { url, .. } = &reported.event {
            found.push((reported.by.as_str(), url.clone()));
        }
    }
    found.sort();
    found
}

#[test]
fn a_restart_is_reported_once_with_the_new_address() {
    for machine in ["eve", "other"] {
        for (leaves, pause, clock_error) in [
            (false, 2, 0),
            (true, 2, 0),
            (false, 40, 0),
            (false, 2, -3_600_000),
        ] {
            let mut mesh = start(1, None);
            if leaves {
                mesh.leave("eve");
                mesh.run_for(secs(1));
            }
            mesh.crash("eve");
            mesh.run_for(secs(pause));
            mesh.set_wall_off(machine, clock_error);
            mesh.start_as(machine, "eve", &["bob"]);
            assert_eq!(next_updates(&mut mesh), [(mesh.url(machine), true)]);
            assert_eq!(duplicates(&mesh), []);
        }
    }
}

#[test]
fn each_change_but_that_of_the_load_is_reported() {
    let mut mesh = start(1, None);
    mesh.command(
        "eve",
        Command::Load(Load::default().with_active_requests(9)),
    );
    assert_eq!(next_updates(&mut mesh), []);
    mesh.alias("other", "eve");
    let url = mesh.url("other");
    for command in [
        Command::Url(url.clone()),
        Command::UpdateMetadata(Metadata::new([("weight", "2")]).expect("a valid pair")),
        Command::Services(Vec::new()),
        Command::Agents(Vec::new()),
        Command::Drain,
        Command::Undrain,
    ] {
        mesh.command("eve", command.clone());
        assert_eq!(
            next_updates(&mut mesh),
            [(url.clone(), false)],
            "{command:?}"
        );
    }
}

fn the_leader_keeps_its_lease_beside_its_successor(shares_address: bool) {
    for seed in 0..search_size(5, 100) {
        let mut mesh = start(seed, Some(4));
        let term = mesh.acting_leaders()[0].1;
        mesh.start_as("successor", "eve", &["ana"]);
        if shares_address {
            mesh.command("successor", Command::Url(mesh.url("eve")));
        }
        let change = mesh.run_until(secs(120), |mesh| mesh.acting_leaders() != [("eve", term)]);
        assert_eq!(change, None, "seed {seed}: {:?}", mesh.acting_leaders());
        mesh.crash("eve");
        mesh.command("successor", Command::Url(mesh.url("successor")));
        let has_next = |mesh: &Sim| matches!(mesh.acting_leaders()[..], [(_, next)] if next > term);
        assert!(mesh.run_until(secs(45), has_next).is_some(), "seed {seed}");
    }
}

#[test]
fn two_processes_with_one_id_never_both_lead() {
    the_leader_keeps_its_lease_beside_its_successor(false);
}

/// Both pods of a StatefulSet advertise the same host name.
#[test]
fn two_processes_with_one_id_and_one_address_never_both_lead() {
    the_leader_keeps_its_lease_beside_its_successor(true);
}

#[test]
fn the_second_process_with_the_id_of_the_leader_does_not_claim_to_lead() {
    let mut mesh = start(1, Some(4));
    mesh.start_as("successor", "eve", &["ana"]);
    let claims = |mesh: &Sim| {
        let view = mesh.node("successor").expect("it runs").view();
        view.me()
            .expect("it is a member")
            .record()
            .claims_leadership()
    };
    assert_eq!(mesh.run_until(secs(60), claims), None);
}

#[test]
fn both_processes_name_the_other_one_once() {
    for seed in ["ana", "eve"] {
        let mut mesh = start(1, None);
        mesh.start_as("successor", "eve", &[seed]);
        mesh.run_for(secs(60));
        let expected = [
            ("eve", mesh.url("successor")),
            ("successor", mesh.url("eve")),
        ];
        assert_eq!(duplicates(&mesh), expected, "through {seed}");
    }
}

#[test]
fn a_node_does_not_take_a_seed_with_its_id_for_itself() {
    let mut mesh = start(1, None);
    mesh.start_as("successor", "eve", &["eve"]);
    mesh.run_for(secs(5));
    let view = mesh.node("successor").expect("it runs").view();
    assert!(!view.joined);
    let reason = "it has the id of this node (give each process its own)";
    assert_eq!(view.seeds[0].outcome, Some(Err(reason.into())));
}
