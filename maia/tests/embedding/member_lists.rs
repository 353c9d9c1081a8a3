//! The two ways in which a program keeps its own list of members: by events, and by comparing views.

use maia::sim::Sim;
use maia::{Command, Event, Member, Metadata, Status};
use std::collections::BTreeSet;
use std::time::Duration;

#[test]
fn the_five_events_of_the_guide_give_the_member_list() {
    let steps: [fn(&mut Sim); 7] = [
        |mesh| mesh.restart("bob"),
        |mesh| mesh.isolate("bob"),
        Sim::heal,
        |mesh| mesh.leave("bob"),
        |mesh| mesh.rejoin("bob"),
        |mesh| mesh.deny("ana", "bob"),
        |mesh| mesh.admit_all("ana"),
    ];
    let mut mesh = Sim::new(1, &["ana", "bob", "eve"]);
    mesh.run_for(Duration::from_secs(10));
    for (number, step) in steps.into_iter().enumerate() {
        step(&mut mesh);
        mesh.run_for(Duration::from_secs(40));
        let mut list = BTreeSet::new();
        for reported in mesh.events().iter().filter(|it| it.by == "ana") {
            match &reported.event {
                Event::Joined(it) | Event::Recovered(it) => list.insert(&it.id),
                Event::Dead(it) | Event::Left(it) | Event::Forgotten(it) => list.remove(&it.id),
                _ => continue,
            };
        }
        let view = mesh.node("ana").expect("it runs").view();
        let others = view.members[1..].iter();
        let alive = others.filter(|it| it.confirmed && it.status != Status::Dead);
        assert_eq!(list, alive.map(Member::id).collect(), "step {number}");
    }
}

#[test]
fn a_member_equals_itself_until_more_than_its_heartbeat_changes() {
    let bob_later = |mesh: &mut Sim| {
        mesh.run_for(Duration::from_secs(40));
        mesh.node("ana").expect("it runs").view().members[1].clone()
    };
    let mut mesh = Sim::new(1, &["ana", "bob"]);
    let mut last = bob_later(&mut mesh);
    assert_eq!(bob_later(&mut mesh), last);
    let changes: [fn(&mut Sim); 5] = [
        |mesh| mesh.start_as("bob", "bob.1", &["ana"]),
        |mesh| {
            let pairs = Metadata::new([("zone", "a")]).expect("a valid pair");
            mesh.command("bob", Command::Metadata(pairs));
        },
        |mesh| mesh.command("bob", Command::Services(Vec::new())),
        |mesh| mesh.command("bob", Command::Drain),
        |mesh| mesh.crash("bob"),
    ];
    for change in changes {
        change(&mut mesh);
        let next = bob_later(&mut mesh);
        assert_ne!(next, last);
        last = next;
    }
    assert_eq!(last.metadata().len(), 1);
    assert!(!last.metadata().is_empty() && Metadata::default().is_empty());
}
