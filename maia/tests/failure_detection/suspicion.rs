//! Failure detection: when nodes mark a member as suspect or dead.

mod pauses;

use maia::message::MeshRequest;
use maia::sim::Sim;
use maia::view::Status::{Alive, Dead, Suspect};
use maia::{Config, Event, Instant, MemberEvent};
use std::time::Duration;
use wait::search_size;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const FIVE: [&str; 5] = ["ana", "bob", "cid", "dan", "eve"];

#[test]
fn a_member_that_returns_in_time_is_alive_again() {
    let mut mesh = Sim::new(7, &["ana", "bob", "eve"]);
    mesh.run_for(secs(10));

    mesh.isolate("eve");
    mesh.run_for(secs(22));
    assert_eq!(mesh.belief("ana", "eve"), Some(Suspect));

    mesh.heal();
    mesh.run_for(secs(5));
    assert_eq!(mesh.belief("ana", "eve"), Some(Alive));
}

#[test]
fn a_dead_member_is_suspect_at_15_to_18_s_and_dead_at_30_to_33_s_after_its_last_heartbeat() {
    for seed in 0..20 {
        let mut mesh = Sim::new(seed, &FIVE);
        mesh.run_for(secs(20));
        let heartbeat = last_heartbeat(&mesh, "eve");
        mesh.crash("eve");
        mesh.run_for(secs(40));
        for observer in &FIVE[..4] {
            let suspected = event_time(&mesh, observer, |e| matches!(e, Event::Suspected { .. }))
                .since(heartbeat);
            let died =
                event_time(&mesh, observer, |e| matches!(e, Event::Dead { .. })).since(heartbeat);
            assert!(
                (secs(15)..=secs(18)).contains(&suspected),
                "{observer}: suspect after {suspected:?}"
            );
            assert!(
                (Duration::from_millis(29_990)..=secs(33)).contains(&died),
                "{observer}: dead after {died:?}"
            );
        }
    }
}

/// Wall clocks may be wrong by up to ten years.
#[test]
fn wrong_wall_clocks_change_nothing() {
    let year = 365 * 24 * 3_600_000_i64;
    let run = |off: [i64; 5]| {
        let mut mesh = Sim::empty(11, Config::default());
        for (name, off) in FIVE.into_iter().zip(off) {
            mesh.set_wall_off(name, off);
            mesh.start(name, if name == "ana" { &[] } else { &["ana"] });
        }
        mesh.run_for(secs(60));
        mesh.crash("cid");
        mesh.run_for(secs(120));
        mesh.trace_hash()
    };
    let expected = run([0; 5]);
    assert_eq!(expected, run([60_000, -60_000, 0, 3_600_000, -3_600_000]));
    assert_eq!(
        expected,
        run([10 * year, -10 * year, 10 * year, 0, -10 * year])
    );
}

/// After a clock jump, the node begins a new incarnation.
#[test]
fn a_clock_jump_makes_no_member_suspect() {
    for jump in [-3_600_000, 3_600_000, 10 * 365 * 24 * 3_600_000] {
        let mut mesh = Sim::new(12, &FIVE);
        mesh.run_for(secs(20));
        mesh.set_wall_off("bob", jump);
        mesh.run_for(secs(60));
        assert!(mesh.is_whole(), "after a jump of {jump} ms");
        assert_eq!(
            count_events(&mesh, |e| matches!(
                e,
                Event::Suspected { .. } | Event::Dead { .. }
            )),
            0
        );
    }
}

/// The timeouts start with the last heartbeat, not with the join. Gossip picks random peers, so the last heartbeat that an
/// observer received may be some seconds old.
#[test]
fn a_new_member_is_not_suspected_sooner_than_others() {
    // The member is probed after 15 s, and the probe takes time to fail.
    const SHORTEST_SILENCE: Duration = secs(16);
    const GOSSIP_DELAY: Duration = secs(4);
    for seed in 0..search_size(2, 10) {
        for age in [1, 2, 5, 10, 20, 100] {
            let mut mesh = Sim::new(seed, &FIVE);
            mesh.run_for(secs(60));
            mesh.start("fay", &["ana"]);
            mesh.run_for(secs(age));
            mesh.isolate("fay");
            let isolated = mesh.now();
            mesh.run_for(secs(40));
            for observer in FIVE {
                let is_fay_suspected = |event: &Event| match event {
                    Event::Suspected(MemberEvent {
                        name,
                        after: silence,
                        ..
                    }) if name.as_str() == "fay" => {
                        assert!(
                            *silence >= SHORTEST_SILENCE,
                            "{observer}: suspect after {silence:?}"
                        );
                        true
                    }
                    _ => false,
                };
                let suspected = event_time(&mesh, observer, is_fay_suspected).since(isolated);
                let died = event_time(
                    &mesh,
                    observer,
                    |event| matches!(event, Event::Dead(MemberEvent { name, .. }) if name.as_str() == "fay"),
                );
                assert!(
                    suspected >= secs(15) - GOSSIP_DELAY,
                    "{observer}: suspect {suspected:?} after its isolation"
                );
                assert!(died.since(isolated) >= secs(30) - GOSSIP_DELAY);
            }
        }
    }
}

/// Relayed heartbeats do not delay the timeouts, even in a large mesh.
#[test]
#[ignore = "slow"]
fn every_node_marks_a_crashed_member_dead_in_time() {
    let nodes = if cfg!(debug_assertions) { 100 } else { 300 };
    let mut mesh = Sim::empty(13, Config::default());
    mesh.network().loss = 0.05;
    mesh.start("n0", &[]);
    for n in 1..nodes {
        mesh.start(&format!("n{n}"), &["n0"]);
    }
    mesh.run_for(secs(40));
    assert_eq!(
        count_events(&mesh, |e| matches!(e, Event::Suspected { .. })),
        0,
        "a running node was suspected"
    );
    let heartbeat = last_heartbeat(&mesh, "n7");
    mesh.crash("n7");
    mesh.run_for(secs(36));
    let deaths: Vec<Duration> = mesh
        .events()
        .iter()
        .filter(|reported| matches!(reported.event, Event::Dead { .. }))
        .map(|reported| reported.at.since(heartbeat))
        .collect();
    assert_eq!(
        deaths.len(),
        nodes - 1,
        "each running node reports one dead member"
    );
    let last = deaths.iter().max().expect("a dead member");
    assert!(
        *last <= secs(33),
        "the last observer marked it dead after {last:?}"
    );
    let first = deaths.iter().min().expect("a dead member");
    assert!(
        *first >= Duration::from_millis(29_900),
        "the first observer marked it dead after {first:?}"
    );
}

/// The messages in the name of `eve` report all members as dead.
#[test]
fn false_dead_reports_do_not_change_a_status() {
    let mut mesh = Sim::new(14, &FIVE);
    mesh.run_for(secs(20));
    for _ in 0..30 {
        let sender = mesh.id("eve").expect("it runs").clone();
        let view = mesh.node("eve").expect("it runs").view();
        let updates = view.members.iter().map(|seen| maia::message::MemberUpdate {
            record: seen.newest_record().into(),
            status: Dead,
            leader: seen.is_local,
        });
        let updates: Vec<_> = updates.collect();
        mesh.inject("ana", Some(&sender), MeshRequest::Gossip(updates.into()));
        mesh.run_for(secs(1));
        assert!(mesh.is_whole());
    }
    assert_eq!(
        count_events(&mesh, |e| matches!(
            e,
            Event::Suspected { .. } | Event::Dead { .. }
        )),
        0
    );
}

/// Requests without a response do not delay a gossip round.
#[test]
fn unresponsive_peers_cause_no_false_suspicion() {
    let names = ["n0", "n1", "n2", "n3", "n4", "n5", "n6", "n7"];
    let mut mesh = Sim::new(15, &names);
    mesh.run_for(secs(20));
    for unresponsive in &names[5..] {
        mesh.isolate(unresponsive);
    }
    mesh.run_for(secs(120));
    for observer in &names[..5] {
        for subject in &names[..5] {
            assert_eq!(
                mesh.belief(observer, subject),
                Some(Alive),
                "{subject} on {observer}"
            );
        }
    }
    let false_suspicions = mesh
        .events()
        .iter()
        .filter(|reported| match &reported.event {
            Event::Suspected(MemberEvent { name, .. }) => {
                names[..5].contains(&name.as_str()) && names[..5].contains(&&*reported.by)
            }
            _ => false,
        });
    assert_eq!(false_suspicions.count(), 0);
}

/// The shortest timeouts that a gossip interval of 2 s allows. Gossip is often too slow for them, so probes are needed.
fn shortest_timeouts() -> Config {
    Config {
        failure_timeout: secs(6),
        dead_timeout: secs(12),
        gossip_fanout: 1,
        ..Config::default()
    }
}

#[test]
fn a_member_that_only_some_can_reach_is_not_suspected() {
    let mut mesh = Sim::empty(16, shortest_timeouts());
    for name in FIVE {
        mesh.start(name, if name == "ana" { &[] } else { &["ana"] });
    }
    mesh.run_for(secs(10));
    mesh.cut_one_way("ana", "eve");
    mesh.cut_one_way("eve", "ana");
    mesh.run_for(secs(3_600));
    assert_eq!(
        count_events(&mesh, |e| matches!(e, Event::Suspected { .. })),
        0
    );
}

/// H14: `eve` stays alive because its messages still arrive.
#[test]
fn a_member_that_nobody_can_reach_is_sent_no_requests() {
    let mut mesh = Sim::new(20, &["ana", "bob", "eve"]);
    mesh.run_for(secs(20));
    mesh.cut_one_way("ana", "eve");
    mesh.cut_one_way("bob", "eve");
    let routable = |mesh: &Sim| {
        let view = mesh.node("ana").expect("it runs").view();
        let eve = view
            .member(mesh.id("eve").expect("it runs"))
            .expect("it is listed");
        eve.takes_requests()
    };
    assert!(mesh.run_until(secs(15), |mesh| !routable(mesh)).is_some());
    mesh.run_for(secs(60));
    assert_eq!(
        mesh.belief("ana", "eve"),
        Some(Alive),
        "its messages still arrive"
    );
    assert!(!routable(&mesh));
    mesh.heal();
    assert!(mesh.run_until(secs(10), routable).is_some());
}

#[test]
fn a_resumed_node_does_not_suspect_other_members() {
    let mut mesh = Sim::new(17, &FIVE);
    mesh.run_for(secs(20));
    mesh.pause("eve");
    mesh.run_for(secs(20));
    mesh.resume("eve");
    assert!(mesh.run_until(secs(10), Sim::is_whole).is_some());
    let suspicions = mesh
        .events()
        .iter()
        .filter(|r| r.by == "eve" && matches!(r.event, Event::Suspected { .. }));
    assert_eq!(suspicions.count(), 0);
}

#[test]
fn a_node_paused_for_a_minute_recovers_within_ten_seconds() {
    for seed in 0..10 {
        let mut mesh = Sim::new(seed, &FIVE);
        mesh.run_for(secs(20));
        mesh.pause("eve");
        mesh.run_for(secs(60));
        assert_eq!(mesh.belief("ana", "eve"), Some(Dead));
        mesh.resume("eve");
        assert!(
            mesh.run_until(secs(10), Sim::is_whole).is_some(),
            "seed {seed}: {:#?}",
            mesh.events()
        );
    }
}

/// The suspicions in a mesh of healthy members. Random loss can hit all probes of a member in a row, so no number of probes
/// rules a suspicion out, or that it lasts until the member is marked dead.
fn count_false_suspicions(mesh: &Sim) -> usize {
    count_events(mesh, |e| matches!(e, Event::Suspected { .. }))
}

/// Without indirect probes, there are hundreds.
#[test]
#[ignore = "slow"]
fn probes_keep_false_suspicions_rare_when_gossip_is_slow() {
    let mut mesh = Sim::empty(19, shortest_timeouts());
    mesh.network().loss = 0.05;
    mesh.start("n0", &[]);
    for n in 1..50 {
        mesh.start(&format!("n{n}"), &["n0"]);
    }
    mesh.run_for(secs(600));
    let suspicions = count_false_suspicions(&mesh);
    assert!(suspicions <= 8, "{suspicions} suspicions");
}

/// With the default settings, gossip alone is enough. Here indirect probes are needed too: without them, there are about 20
/// suspicions in an hour.
#[test]
#[ignore = "slow"]
fn a_healthy_member_is_rarely_suspected_at_thirty_percent_loss() {
    let config = Config {
        failure_timeout: secs(10),
        dead_timeout: secs(20),
        gossip_fanout: 2,
        ..Config::default()
    };
    let suspicions = (0..6).map(|seed| {
        let mut mesh = Sim::empty(seed, config.clone());
        mesh.start("n0", &[]);
        for n in 1..30 {
            mesh.start(&format!("n{n}"), &["n0"]);
        }
        mesh.run_for(secs(30));
        mesh.network().loss = 0.3;
        mesh.run_for(secs(600));
        count_false_suspicions(&mesh)
    });
    let suspicions: usize = suspicions.sum();
    assert!(suspicions <= 8, "{suspicions} suspicions in an hour");
}

#[test]
fn dead_members_are_removed_after_a_minute_and_can_return() {
    let mut mesh = Sim::new(19, &FIVE);
    mesh.run_for(secs(20));
    mesh.isolate("eve");
    mesh.run_for(secs(100));
    assert_eq!(mesh.belief("ana", "eve"), None);
    mesh.heal();
    assert!(mesh.run_until(secs(6), Sim::is_whole).is_some());
}

fn last_heartbeat(mesh: &Sim, name: &str) -> Instant {
    let heartbeat = mesh.node(name).expect("it runs").view().members[0]
        .record()
        .version
        .heartbeat;
    let since_start = heartbeat.unix_millis() - maia::sim::WALL_AT_START.unix_millis();
    Instant::after_start(Duration::from_millis(since_start))
}

fn event_time(mesh: &Sim, observer: &str, is_expected: impl Fn(&Event) -> bool) -> Instant {
    let found = mesh
        .events()
        .iter()
        .find(|reported| reported.by == observer && is_expected(&reported.event));
    found
        .map(|reported| reported.at)
        .unwrap_or_else(|| panic!("{observer} reported no such event"))
}

fn count_events(mesh: &Sim, is_expected: impl Fn(&Event) -> bool) -> usize {
    mesh.events()
        .iter()
        .filter(|reported| is_expected(&reported.event))
        .count()
}

/// After the suspension, its heartbeats must not lag behind. Otherwise the timeouts of other nodes would expire too soon.
#[test]
fn a_member_that_was_suspended_is_not_marked_dead_too_soon() {
    let mut mesh = Sim::new(3, &["ana", "bob", "eve"]);
    mesh.run_for(secs(60));
    mesh.suspend("eve");
    mesh.run_for(secs(8));
    mesh.resume("eve");
    mesh.run_for(secs(30));
    assert_not_marked_dead_too_soon(&mut mesh, "eve");
}

/// The clock was set back earlier, so after the suspension it is close to the last heartbeat and hides the suspension.
#[test]
fn a_suspended_member_with_a_clock_set_back_is_not_marked_dead_too_soon() {
    let mut mesh = Sim::new(3, &["ana", "bob", "eve"]);
    mesh.run_for(secs(20));
    mesh.set_wall_off("eve", -7_000);
    mesh.run_for(secs(40));
    mesh.suspend("eve");
    mesh.run_for(secs(16));
    mesh.resume("eve");
    mesh.run_for(secs(30));
    assert_not_marked_dead_too_soon(&mut mesh, "eve");
}

/// A node that rejoins before its next round starts its rounds, and thus its heartbeats, at a different time.
#[test]
fn a_rejoined_node_has_no_heartbeat_in_the_future() {
    for millis in (0..2_000).step_by(250) {
        let mut mesh = Sim::new(3, &["ana", "bob", "eve"]);
        mesh.run_for(secs(20));
        mesh.leave("eve");
        mesh.run_for(Duration::from_millis(millis));
        mesh.rejoin("eve");
        mesh.run_for(Duration::from_millis(50));
        let ahead = last_heartbeat(&mesh, "eve").since(mesh.now());
        assert!(ahead < Duration::from_millis(10), "{ahead:?}");
    }
}

/// Crashes `name`, and checks that no other node marks it dead too soon.
fn assert_not_marked_dead_too_soon(mesh: &mut Sim, name: &str) {
    mesh.crash(name);
    let crashed = mesh.now();
    mesh.run_for(secs(40));
    let died = mesh
        .events()
        .iter()
        .filter(|reported| reported.at >= crashed && matches!(reported.event, Event::Dead { .. }));
    let died: Vec<Instant> = died.map(|reported| reported.at).collect();
    assert_eq!(died.len(), mesh.running().len());
    for at in died {
        assert!(at.since(crashed) > secs(28), "{at:?} after {crashed:?}");
    }
}
