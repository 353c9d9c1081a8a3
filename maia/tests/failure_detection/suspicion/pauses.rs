//! Pauses of several nodes at once: no member is suspect or dead before a probe has had its time.

use maia::sim::Sim;
use maia::view::Status::{Dead, Suspect};
use maia::{Config, Event};
use std::time::Duration;

const THREE: [&str; 3] = ["ana", "bob", "eve"];

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn quick_mesh(seed: u64, names: &[&str]) -> Sim {
    let mut mesh = Sim::empty(seed, Config::default().quick());
    mesh.watch();
    for name in names {
        mesh.start(name, if *name == names[0] { &[] } else { &names[..1] });
    }
    mesh.run_for(secs(20));
    mesh
}

/// Pauses all of `names`. The first continues 1.2 s before the others.
fn pause_all(mesh: &mut Sim, names: &[&str], time: Duration) {
    names.iter().for_each(|name| mesh.pause(name));
    mesh.run_for(time);
    mesh.resume(names[0]);
    mesh.run_for(Duration::from_millis(1_200));
    names[1..].iter().for_each(|name| mesh.resume(name));
}

fn marks(mesh: &Sim) -> Vec<String> {
    let events = mesh.events().iter();
    let marks = events.filter(|it| matches!(it.event, Event::Suspected(_) | Event::Dead(_)));
    marks
        .map(|it| format!("{:?} {}: {}", it.at, it.by, it.event))
        .collect()
}

#[test]
fn nodes_that_were_paused_together_mark_no_member() {
    for names in [&THREE[..2], &THREE] {
        for pause in [30, 65, 3_600] {
            let mut mesh = quick_mesh(pause, names);
            // The first pause uses up the time that a node subtracts.
            for time in [pause, 15, 15] {
                pause_all(&mut mesh, names, secs(time));
                mesh.run_for(secs(10));
            }
            assert_eq!(marks(&mesh), [""; 0], "{names:?}, {pause} s");
            assert_eq!(mesh.violations(), [""; 0]);
        }
    }
}

/// Its probes fail, so only the subtracted sleep keeps it from suspecting the others.
#[test]
fn a_node_whose_network_returns_some_seconds_after_its_sleep_marks_no_member() {
    let mut mesh = Sim::new(6, &THREE);
    mesh.run_for(secs(20));
    mesh.pause("eve");
    mesh.isolate("eve");
    mesh.run_for(secs(25));
    mesh.resume("eve");
    mesh.run_for(secs(5));
    mesh.heal();
    assert!(mesh.run_until(secs(10), Sim::is_whole).is_some());
    let marks = marks(&mesh);
    assert!(
        !marks.iter().any(|mark| mark.contains(" eve: ")),
        "{marks:#?}"
    );
}

#[test]
fn a_probe_that_a_pause_has_interrupted_begins_again() {
    let mut mesh = quick_mesh(1, &THREE[..2]);
    mesh.pause("bob");
    mesh.pause("ana");
    mesh.run_for(secs(60));
    mesh.resume("ana");
    mesh.run_for(Duration::from_millis(500));
    pause_all(&mut mesh, &THREE[..2], secs(60));
    mesh.run_for(secs(10));
    assert_eq!(marks(&mesh), [""; 0]);
}

#[test]
fn a_suspect_is_probed_again_after_a_pause() {
    let mut mesh = quick_mesh(2, &THREE);
    mesh.pause("eve");
    let is_suspect = |mesh: &Sim| mesh.belief("ana", "eve") == Some(Suspect);
    mesh.run_until(secs(10), is_suspect).expect("it is silent");
    pause_all(&mut mesh, &THREE, secs(60));
    assert!(mesh.run_until(secs(10), Sim::is_whole).is_some());
    let marks = marks(&mesh);
    assert!(
        !marks.iter().any(|mark| mark.contains("dead")),
        "{marks:#?}"
    );
}

/// A moment passes between the failure of the last probe and the check that makes the member suspect.
#[test]
fn a_member_whose_probes_failed_just_before_a_pause_is_probed_again() {
    let with_silent_eve = || {
        let mut mesh = quick_mesh(7, &THREE);
        mesh.pause("eve");
        mesh
    };
    let mut mesh = with_silent_eve();
    mesh.run_for(secs(10));
    let mut events = mesh.events().iter();
    let suspicion = events.find(|it| it.by == "ana" && matches!(it.event, Event::Suspected(_)));
    let suspected = suspicion.expect("eve is silent").at;

    let mut mesh = with_silent_eve();
    mesh.run_for(suspected.since(mesh.now()) - Duration::from_millis(1));
    pause_all(&mut mesh, &THREE, secs(60));
    mesh.run_for(secs(10));
    let mut marks = marks(&mesh);
    marks.retain(|mark| mark.contains(" ana: "));
    assert_eq!(marks, [""; 0]);
    assert_eq!(mesh.violations(), [""; 0]);
}

#[test]
fn a_member_that_failed_during_the_pause_is_dead_after_its_probes() {
    let mut mesh = quick_mesh(3, &THREE);
    mesh.isolate("eve");
    pause_all(&mut mesh, &THREE[..2], secs(60));
    let is_dead = |mesh: &Sim| mesh.belief("ana", "eve") == Some(Dead);
    assert!(mesh.run_until(secs(2), is_dead).is_some());
    assert_eq!(mesh.violations(), [""; 0]);
}

#[test]
fn a_node_that_is_always_late_finds_a_dead_member() {
    let mut mesh = quick_mesh(4, &THREE);
    mesh.isolate("eve");
    let has_found = (0..8).any(|_| {
        mesh.pause("ana");
        mesh.run_for(secs(10));
        mesh.resume("ana");
        mesh.run_for(Duration::from_millis(10));
        mesh.belief("ana", "eve") == Some(Dead)
    });
    assert!(has_found);
}

/// Far more members are silent than a node probes indirectly in a round.
#[test]
fn each_member_behind_a_large_partition_is_probed_in_time() {
    let names: Vec<String> = (0..50).map(|n| format!("n{n:02}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let mut mesh = Sim::new(5, &names);
    mesh.run_for(secs(20));
    mesh.isolate("n00");
    mesh.watch();
    mesh.run_for(Duration::from_millis(18_100));
    for name in &names[1..] {
        assert_eq!(mesh.belief("n00", name), Some(Suspect), "{name}");
    }
    let violations = mesh.violations().iter();
    assert_eq!(violations.filter(|it| it.contains("probe")).count(), 0);
}
