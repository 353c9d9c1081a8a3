//! The events that a node reports: each of them once, with its reason and a duration.

use maia::sim::Sim;
use maia::view::Status::{Alive, Dead};
use maia::{Command, Event, MemberEvent, NodeId, Reason, Url};
use std::time::Duration;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// The events that `by` has reported.
fn reports<'a>(mesh: &'a Sim, by: &str) -> Vec<&'a Event> {
    let reported = mesh.events().iter().filter(|r| r.by == by);
    reported.map(|r| &r.event).collect()
}

/// The only event of `by` for which `pick` returns a value.
fn only<T>(mesh: &Sim, by: &str, pick: impl Fn(&Event) -> Option<T>) -> T {
    let mut picked: Vec<T> = reports(mesh, by).into_iter().filter_map(pick).collect();
    assert_eq!(picked.len(), 1, "{:#?}", mesh.events());
    picked.remove(0)
}

/// The reasons why `by` rejected commands.
fn rejections(mesh: &Sim, by: &str) -> Vec<String> {
    let reasons = reports(mesh, by)
        .into_iter()
        .filter_map(|event| match event {
            Event::CommandRejected(reason) => Some(reason.to_string()),
            _ => None,
        });
    reasons.collect()
}

/// The first node of a mesh leads it from the start. A program that starts a job on this event must still get it.
#[test]
fn the_first_node_reports_that_it_leads() {
    let mut mesh = Sim::new(6, &["ana"]);
    mesh.run_for(secs(3));
    let leader = only(&mesh, "ana", |event| match event {
        Event::LeaderChanged { leader, .. } => Some(leader.clone()),
        _ => None,
    });
    assert_eq!(leader.as_ref(), mesh.id("ana"));
}

#[test]
fn the_line_of_an_event_tells_namesakes_apart() {
    let mut mesh = Sim::new(8, &["ana"]);
    for name in ["bob", "eve"] {
        mesh.start_named(name, "worker", &["ana"]);
    }
    mesh.run_for(secs(10));
    let places =
        ["bob", "eve"].map(|name| (mesh.id(name).expect("it runs").clone(), mesh.url(name)));
    mesh.pause("bob");
    mesh.run_for(secs(20));
    mesh.resume("bob");
    mesh.leave("eve");
    mesh.run_for(secs(10));
    mesh.crash("bob");
    mesh.run_for(secs(120));
    let lines = reports(&mesh, "ana").into_iter().map(Event::to_string);
    let lines: Vec<String> = lines.filter(|line| line.starts_with("worker ")).collect();
    for words in [
        "joined",
        "suspect",
        "alive again",
        "left",
        "dead",
        "removed",
    ] {
        assert!(
            lines.iter().any(|line| line.contains(words)),
            "{words}: {lines:#?}"
        );
    }
    for line in lines {
        let names = |(id, url): &(NodeId, Url)| {
            line.contains(&format!("id {id}")) && line.contains(url.as_str())
        };
        assert!(places.iter().any(names), "{line}");
    }
}

#[test]
fn a_rejected_command_is_reported() {
    let mut mesh = Sim::new(7, &["ana", "bob"]);
    // Bob takes the lead over after ten seconds, and the mesh is not whole meanwhile.
    mesh.run_for(secs(20));
    let nowhere = "http://0.0.0.0:8000".parse().expect("an address");
    mesh.command("ana", Command::Url(nowhere));
    mesh.run_for(secs(1));
    let rejected = rejections(&mesh, "ana");
    assert!(
        rejected.len() == 1 && rejected[0].starts_with("url: "),
        "{rejected:?}"
    );
    assert!(mesh.is_whole());
}

fn within(span: Duration, least: u64, most: u64) -> bool {
    (secs(least)..=secs(most)).contains(&span)
}

#[test]
fn joined_events_say_how_the_member_was_verified() {
    let mut mesh = Sim::new(1, &["ana", "bob", "eve"]);
    mesh.run_for(secs(20));
    for by in ["ana", "bob", "eve"] {
        let joined = reports(&mesh, by)
            .into_iter()
            .filter_map(|event| match event {
                Event::Joined(MemberEvent {
                    after: known,
                    reason,
                    ..
                }) => Some((*known, *reason)),
                _ => None,
            });
        let joined: Vec<_> = joined.collect();
        assert_eq!(joined.len(), 2, "{joined:?}");
        for (known, reason) in joined {
            assert!(
                matches!(reason, Reason::DirectAck | Reason::ViaMember),
                "{reason:?}"
            );
            assert!(known <= secs(3), "{known:?}");
        }
    }
}

#[test]
fn suspected_and_recovered_events_have_a_reason_and_a_duration() {
    let mut mesh = Sim::new(2, &["ana", "bob", "eve"]);
    mesh.run_for(secs(10));
    mesh.isolate("eve");
    mesh.run_for(secs(20));
    let (silence, reason) = only(&mesh, "ana", |event| match event {
        Event::Suspected(MemberEvent {
            after: silence,
            reason,
            ..
        }) => Some((*silence, *reason)),
        _ => None,
    });
    assert!(within(silence, 15, 18), "{silence:?}");
    assert_eq!(reason, Reason::Timeout);

    mesh.heal();
    mesh.run_for(secs(5));
    let (after, reason) = only(&mesh, "ana", |event| match event {
        Event::Recovered(MemberEvent { after, reason, .. }) => Some((*after, *reason)),
        _ => None,
    });
    assert!(within(after, 1, 9), "{after:?}");
    assert_eq!(reason, Reason::Timeout);
}

#[test]
fn dead_left_and_removed_members_have_different_events() {
    let mut mesh = Sim::new(3, &["ana", "bob", "cid", "eve"]);
    mesh.run_for(secs(20));
    mesh.crash("bob");
    mesh.leave("cid");
    mesh.run_for(secs(120));
    let (silence, reason) = only(&mesh, "ana", |event| match event {
        Event::Dead(MemberEvent {
            after: silence,
            reason,
            ..
        }) => Some((*silence, *reason)),
        _ => None,
    });
    assert!(within(silence, 28, 33), "{silence:?}");
    assert_eq!(reason, Reason::Timeout);
    let (known, reason) = only(&mesh, "ana", |event| match event {
        Event::Left(MemberEvent {
            after: known,
            reason,
            ..
        }) => Some((*known, *reason)),
        _ => None,
    });
    assert!(within(known, 15, 21), "{known:?}");
    assert_eq!(reason, Reason::Leave);
    let removed = reports(&mesh, "ana")
        .into_iter()
        .filter_map(|event| match event {
            Event::Forgotten(MemberEvent {
                after: elapsed,
                reason,
                ..
            }) => Some((*elapsed, *reason)),
            _ => None,
        });
    let removed: Vec<_> = removed.collect();
    assert_eq!(removed.len(), 2, "{removed:?}");
    for (elapsed, reason) in removed {
        assert!(within(elapsed, 60, 63), "{elapsed:?}");
        assert_eq!(reason, Reason::Expired);
    }
}

#[test]
fn a_leader_change_names_the_new_and_the_old_leader() {
    let mut mesh = Sim::new(4, &["ana", "bob", "eve"]);
    mesh.run_for(secs(60));
    assert_eq!(mesh.leader("ana"), Some("eve"));
    let (eve, bob) = (mesh.id("eve").cloned(), mesh.id("bob").cloned());
    mesh.crash("eve");
    mesh.run_for(secs(40));
    let last = reports(&mesh, "ana")
        .into_iter()
        .rev()
        .find_map(|event| match event {
            Event::LeaderChanged {
                leader,
                before,
                lasted,
            } => Some((leader.clone(), before.clone(), *lasted)),
            _ => None,
        });
    let (leader, before, lasted) = last.expect("a LeaderChanged event");
    assert_eq!((leader, before), (bob, eve));
    assert!(within(lasted, 60, 100), "{lasted:?}");
}

/// Gossip of nodes that still list the removed member does not bring it back. A request to remove an alive or unknown member
/// is rejected.
#[test]
fn only_dead_members_are_removed_on_request() {
    let mut mesh = Sim::new(5, &["ana", "bob", "eve"]);
    mesh.run_for(secs(20));
    let eve = mesh.id("eve").cloned().expect("it started");
    mesh.command("ana", Command::Forget(eve.clone()));
    mesh.command("ana", Command::Forget("nobody".parse().expect("an id")));
    mesh.run_for(secs(1));
    let rejected = rejections(&mesh, "ana");
    assert!(rejected[0].contains("is alive") && rejected[1].contains("no member nobody"));
    assert_eq!(mesh.belief("ana", "eve"), Some(Alive));

    mesh.crash("eve");
    assert!(
        mesh.run_until(secs(40), |mesh| {
            ["ana", "bob"].map(|by| mesh.belief(by, "eve")) == [Some(Dead); 2]
        })
        .is_some()
    );
    mesh.command("ana", Command::Forget(eve));
    mesh.run_for(Duration::from_millis(100));
    assert_eq!(mesh.belief("ana", "eve"), None);
    let reason = only(&mesh, "ana", |event| match event {
        Event::Forgotten(MemberEvent { reason, .. }) => Some(*reason),
        _ => None,
    });
    assert_eq!(reason, Reason::Removed);
    for _ in 0..30 {
        mesh.run_for(secs(1));
        assert_eq!(mesh.belief("ana", "eve"), None, "at {:?}", mesh.now());
        assert_eq!(mesh.belief("bob", "eve"), Some(Dead));
    }

    mesh.restart("eve");
    assert!(mesh.run_until(secs(20), Sim::is_whole).is_some());
}

#[test]
fn a_rolling_restart_is_no_problem_and_each_fault_is_one() {
    let has_problem = |mesh: &Sim| mesh.events().iter().any(|it| it.event.is_problem());
    let mut mesh = Sim::new(1, &["ana", "bob", "eve"]);
    mesh.run_for(secs(30));
    for (name, seed) in [("eve", "ana"), ("bob", "ana"), ("ana", "bob")] {
        mesh.leave(name);
        mesh.run_for(secs(1));
        mesh.start(name, &[seed]);
        mesh.run_for(secs(30));
    }
    assert!(!has_problem(&mesh), "{:#?}", mesh.events());

    type Fault = fn(&mut Sim);
    type Pattern = fn(&Event) -> bool;
    let faults: [(Fault, Pattern); 9] = [
        (
            |mesh| mesh.crash("bob"),
            |event| matches!(event, Event::Suspected(_)),
        ),
        (
            |mesh| mesh.crash("bob"),
            |event| matches!(event, Event::Dead(_)),
        ),
        (
            |mesh| mesh.deny("ana", "bob"),
            |event| matches!(event, Event::NotAdmitted { .. }),
        ),
        (
            |mesh| mesh.block("ana", "bob"),
            |event| matches!(event, Event::Unreached { .. }),
        ),
        (
            |mesh| mesh.start_as("eve", "bob.1", &["ana"]),
            |event| matches!(event, Event::DuplicateId { .. }),
        ),
        (
            |mesh| {
                mesh.reserve("off");
                mesh.start("eve", &["off"]);
            },
            |event| matches!(event, Event::SeedFailed { .. }),
        ),
        (
            |mesh| {
                mesh.config().expected_nodes = Some(9);
                mesh.start("eve", &["ana"]);
            },
            |event| matches!(event, Event::QuorumProblem(_)),
        ),
        (
            |mesh| mesh.command("ana", Command::Forget("bob.1".parse().expect("an id"))),
            |event| matches!(event, Event::CommandRejected(_)),
        ),
        (
            |mesh| {
                let message = "oops".to_owned();
                mesh.command(
                    "ana",
                    Command::LeaderTaskPanicked {
                        message,
                        pause: secs(1),
                    },
                );
            },
            |event| matches!(event, Event::LeaderTaskPanicked { .. }),
        ),
    ];
    for (place, (fault, is_its_event)) in faults.into_iter().enumerate() {
        let mut mesh = Sim::new(1, &["ana", "bob"]);
        mesh.run_for(secs(10));
        fault(&mut mesh);
        mesh.run_for(secs(60));
        let mut events = mesh.events().iter().map(|it| &it.event);
        let event = events.find(|event| is_its_event(event));
        assert_eq!(event.map(Event::is_problem), Some(true), "fault {place}");
    }
}
