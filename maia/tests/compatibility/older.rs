//! Compatibility with nodes of release 0.40 in the same mesh.

use maia::sim::{OlderNode, Process, Sim};
use maia::view::Status::{Alive, Dead, Left};
use maia::{Config, Event, Url};
use std::time::Duration;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn older(mesh: &Sim, name: &str, seed: Option<&str>) -> OlderNode {
    OlderNode::new(name, &mesh.url(name), seed.map(|seed| mesh.url(seed)), 40)
}

/// Whether the nodes with these names all see each other as alive.
fn all_alive(mesh: &Sim, names: &[&str]) -> bool {
    names
        .iter()
        .all(|by| names.iter().all(|of| mesh.belief(by, of) == Some(Alive)))
}

#[test]
fn our_nodes_join_through_an_older_seed() {
    let mut mesh = Sim::empty(1, Config::default());
    mesh.reserve("old");
    mesh.place("old", older(&mesh, "old", None));
    mesh.start("ana", &["old"]);
    mesh.start("bob", &["old"]);
    let names = ["old", "ana", "bob"];
    assert!(
        mesh.run_until(secs(20), |mesh| all_alive(mesh, &names))
            .is_some(),
        "{:#?}",
        mesh.events()
    );
    for _ in 0..120 {
        mesh.run_for(secs(1));
        assert!(
            all_alive(&mesh, &names),
            "at {:?}: {:#?}",
            mesh.now(),
            mesh.events()
        );
    }
}

#[test]
fn older_nodes_join_through_our_nodes() {
    let mut mesh = Sim::new(2, &["ana", "bob"]);
    mesh.run_for(secs(10));
    for name in ["old1", "old2"] {
        mesh.reserve(name);
        mesh.place(name, older(&mesh, name, Some("ana")));
    }
    let names = ["ana", "bob", "old1", "old2"];
    assert!(
        mesh.run_until(secs(20), |mesh| all_alive(mesh, &names))
            .is_some(),
        "{:#?}",
        mesh.events()
    );
    for _ in 0..300 {
        mesh.run_for(secs(1));
        assert!(all_alive(&mesh, &names), "at {:?}", mesh.now());
    }
}

#[test]
fn a_crashed_older_node_is_marked_dead_and_can_restart() {
    let mut mesh = Sim::new(3, &["ana", "bob"]);
    mesh.reserve("old");
    mesh.place("old", older(&mesh, "old", Some("ana")));
    mesh.run_for(secs(20));
    mesh.crash("old");
    mesh.run_for(secs(45));
    assert_eq!(mesh.belief("ana", "old"), Some(Dead));
    assert_eq!(mesh.belief("bob", "old"), Some(Dead));
    let again = OlderNode::new("old-again", &mesh.url("old"), Some(mesh.url("ana")), 41);
    mesh.place("old", again);
    let names = ["ana", "bob", "old"];
    assert!(
        mesh.run_until(secs(20), |mesh| all_alive(mesh, &names))
            .is_some(),
        "{:#?}",
        mesh.events()
    );
}

/// A 0.40 node compares heartbeats with its wall clock. If the clock is wrong, it may report healthy members as dead.
#[test]
fn older_nodes_with_wrong_clocks_cause_no_suspicion() {
    for off in [-3_600_000, -60_000, 60_000, 3_600_000] {
        let mut mesh = Sim::new(4, &["ana", "bob", "cid"]);
        mesh.reserve("old");
        mesh.set_wall_off("old", off);
        mesh.place("old", older(&mesh, "old", Some("ana")));
        mesh.run_for(secs(20));
        for _ in 0..120 {
            mesh.run_for(secs(1));
            assert!(
                all_alive(&mesh, &["ana", "bob", "cid"]),
                "{off} ms off, at {:?}",
                mesh.now()
            );
            for name in ["ana", "bob", "cid"] {
                assert_eq!(
                    mesh.belief(name, "old"),
                    Some(Alive),
                    "{off} ms off, {name} at {:?}",
                    mesh.now()
                );
            }
        }
        let suspicions = mesh
            .events()
            .iter()
            .filter(|r| matches!(r.event, Event::Suspected { .. }));
        assert_eq!(suspicions.count(), 0);
    }
}

/// The profiles shipped with release 0.40 advertise `http://0.0.0.0:8000`.
#[test]
fn a_node_that_advertises_no_address_is_reached_at_its_source_address() {
    let mut mesh = Sim::new(5, &["ana", "bob"]);
    let unspecified: Url = "http://0.0.0.0:8000".parse().expect("a URL");
    for name in ["old1", "old2"] {
        mesh.reserve(name);
        mesh.place(
            name,
            OlderNode::new(name, &unspecified, Some(mesh.url("ana")), 50),
        );
    }
    let older_nodes_are_alive = |mesh: &Sim| {
        ["old1", "old2"]
            .iter()
            .all(|old| mesh.belief("ana", old) == Some(Alive))
    };
    assert!(
        mesh.run_until(secs(20), older_nodes_are_alive).is_some(),
        "{:#?}",
        mesh.events()
    );
    mesh.run_for(secs(60));
    assert!(older_nodes_are_alive(&mesh), "{:#?}", mesh.events());
    let view = mesh.node("ana").expect("it runs").view();
    let seen = view
        .member(mesh.id("old1").expect("it runs"))
        .expect("a member");
    assert_eq!(*seen.url(), mesh.url("old1"));
}

#[test]
fn older_nodes_do_not_see_a_member_that_left_as_alive() {
    let mut mesh = Sim::new(6, &["ana", "bob"]);
    for name in ["old1", "old2"] {
        mesh.reserve(name);
        mesh.place(name, older(&mesh, name, Some("ana")));
    }
    mesh.run_for(secs(30));
    mesh.leave("bob");
    mesh.run_for(secs(5));
    let bob = mesh.id("bob").expect("it ran").clone();
    for _ in 0..60 {
        mesh.run_for(secs(1));
        for old in ["old1", "old2"] {
            assert_ne!(
                mesh.belief_in(old, &bob),
                Some(Alive),
                "{old} at {:?}",
                mesh.now()
            );
        }
        assert!(matches!(mesh.belief("ana", "bob"), Some(Left) | None));
    }
}

#[test]
fn the_model_of_an_older_node_accepts_forged_updates() {
    let mut mesh = Sim::new(7, &["ana"]);
    mesh.reserve("old");
    let old = older(&mesh, "old", Some("ana"));
    assert_eq!(old.speaks_as(), None);
    mesh.place("old", old);
    mesh.run_for(secs(10));
    let mut update = Sim::forged("ghost", "http://10.9.9.9:80");
    update.status = Dead;
    mesh.inject(
        "old",
        None,
        maia::message::MeshRequest::Join(update.clone()),
    );
    mesh.run_for(secs(1));
    assert_eq!(mesh.belief_in("old", &update.record.id), Some(Dead));
}

/// This happens if the clock of the machine was set back. The 0.40 node still reports the member that ran there before,
/// which must not become alive again.
#[test]
fn an_older_node_with_an_earlier_start_time_replaces_the_member_at_its_address() {
    let mut mesh = Sim::new(1, &["n0", "n1", "n2", "n3"]);
    mesh.run_for(secs(60));
    mesh.restart("n3");
    mesh.run_for(secs(60));
    let predecessor = mesh.id("n3").expect("it runs").clone();
    let old = OlderNode::new("older", &mesh.url("n3"), Some(mesh.url("n0")), 6);
    mesh.place("n3", old);
    mesh.run_for(secs(600));
    for by in ["n0", "n1", "n2"] {
        assert_eq!(mesh.belief_in(by, &predecessor), None, "{by}");
        assert_eq!(mesh.belief(by, "n3"), Some(Alive), "{by}");
    }
}
