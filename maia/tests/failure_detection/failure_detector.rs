//! Replaceable failure detectors: how soon they detect a crash, and the limits that the node sets them.

use maia::failure_detector::{FailureDetector, FastFail, Observation, Timeouts};
use maia::proto::NodeBuilder;
use maia::sim::Sim;
use maia::view::Status::{Alive, Dead};
use maia::{Config, Event};
use std::time::Duration;
use wait::search_size;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Returns this time for both timeouts.
#[derive(Debug)]
struct Always(Duration);

impl FailureDetector for Always {
    fn timeouts(&self, _: &Observation<'_>, _: Timeouts) -> Timeouts {
        let (suspect, dead) = (self.0, self.0);
        Timeouts { suspect, dead }
    }
}

/// A phi accrual detector with the threshold 8, as in the guide.
#[derive(Debug)]
struct PhiAccrual;

impl FailureDetector for PhiAccrual {
    fn timeouts(&self, member: &Observation<'_>, configured: Timeouts) -> Timeouts {
        if member.intervals.count() < 10 {
            return configured;
        }
        let suspect = member.intervals.mean() + member.intervals.deviation().mul_f32(5.61);
        Timeouts {
            suspect,
            ..configured
        }
    }
}

/// How long after `n01` is cut off `n00` suspects it, with a phi accrual detector that has learned this packet loss.
fn phi_suspicion(seed: u64, loss: f64) -> Duration {
    let mut mesh = start(seed, 4, Config::default(), |node| {
        node.failure_detector(PhiAccrual)
    });
    mesh.network().loss = loss;
    mesh.run_for(secs(300));
    mesh.network().loss = 0.0;
    mesh.run_for(secs(10));
    assert!(mesh.is_whole(), "seed {seed}");
    mesh.isolate("n01");
    let is_suspect = |mesh: &Sim| mesh.belief("n00", "n01") != Some(Alive);
    mesh.run_until(secs(30), is_suspect).expect("it is silent")
}

/// The detector learns from the last heartbeats, and these may have come in time by chance. So it is patient only on average.
#[test]
fn a_phi_accrual_detector_is_quick_on_a_good_network_and_patient_on_a_bad_one() {
    const RUNS: u32 = 16;
    let (mut mean_good, mut mean_bad) = (Duration::ZERO, Duration::ZERO);
    for seed in 0..u64::from(RUNS) {
        let (good, bad) = (phi_suspicion(seed, 0.0), phi_suspicion(seed, 0.5));
        assert!(good < secs(8), "seed {seed}: {good:?}");
        let default = Config::default().failure_timeout;
        assert!(bad <= default, "seed {seed}: {bad:?}");
        mean_good += good / RUNS;
        mean_bad += bad / RUNS;
    }
    assert!(mean_bad > mean_good + secs(1), "{mean_good:?} {mean_bad:?}");
}

#[test]
fn a_detector_sees_the_silence_of_a_member() {
    /// Suspects a member as soon as it has seen 6 s of silence.
    #[derive(Debug)]
    struct Impatient;

    impl FailureDetector for Impatient {
        fn timeouts(&self, member: &Observation<'_>, configured: Timeouts) -> Timeouts {
            if member.silence < secs(6) {
                return configured;
            }
            Timeouts {
                suspect: member.silence,
                ..configured
            }
        }
    }

    let mut mesh = start(1, 3, Config::default(), |node| {
        node.failure_detector(Impatient)
    });
    mesh.crash("n01");
    let is_suspect = |mesh: &Sim| mesh.belief("n00", "n01") != Some(Alive);
    let after = mesh.run_until(secs(30), is_suspect).expect("it is silent");
    assert!((secs(4)..secs(11)).contains(&after), "{after:?}");
}

fn fast_fail(node: NodeBuilder) -> NodeBuilder {
    node.failure_detector(FastFail)
}

/// The nodes `n00`, `n01` and so on. The last one leads.
fn start(seed: u64, nodes: usize, config: Config, rules: fn(NodeBuilder) -> NodeBuilder) -> Sim {
    let mut mesh = Sim::empty(seed, config);
    mesh.set_rules(rules);
    mesh.watch();
    for number in 0..nodes {
        let seeds: &[&str] = if number == 0 { &[] } else { &["n00"] };
        mesh.start(&format!("n{number:02}"), seeds);
    }
    mesh.run_for(secs(40));
    assert!(mesh.is_whole());
    mesh
}

/// How long after `fault` the first and the last of the other nodes mark `n01` as dead.
fn detection(mesh: &mut Sim, fault: fn(&mut Sim, &str)) -> (Duration, Duration) {
    let (start, others) = (mesh.now(), mesh.running().len() - 1);
    fault(mesh, "n01");
    mesh.run_for(secs(45));
    let deaths = mesh.events().iter().filter_map(|it| match &it.event {
        Event::Dead(member) if member.name.as_str() == "n01" => Some(it.at.since(start)),
        _ => None,
    });
    let deaths: Vec<Duration> = deaths.collect();
    assert_eq!(deaths.len(), others);
    assert_eq!(mesh.violations(), [] as [String; 0]);
    (deaths[0], deaths[others - 1])
}

/// The tenth of a second is the delay of messages, and the pause between two checks.
fn assert_between(times: (Duration, Duration), earliest: u64, latest: u64) {
    let is_in_time = times.0 >= secs(earliest) && times.1 <= secs(latest) + millis(100);
    assert!(is_in_time, "{times:?}");
}

#[test]
fn a_crashed_process_is_dead_after_seven_to_nine_seconds() {
    for seed in 0..search_size(2, 10) {
        let mut mesh = start(seed, 16, Config::default().quick(), fast_fail);
        assert_between(detection(&mut mesh, Sim::crash), 7, 9);
    }
}

#[test]
fn quick_timeouts_raise_no_false_alarm_at_twenty_percent_loss() {
    let mut mesh = start(1, 16, Config::default().quick(), fast_fail);
    mesh.network().loss = 0.2;
    mesh.run_for(secs(search_size(120, 3_600)));
    let events = mesh.events().iter();
    let alarms = events.filter(|it| matches!(it.event, Event::Suspected(_) | Event::Dead(_)));
    assert_eq!(
        alarms.map(|it| &it.event).collect::<Vec<_>>(),
        [] as [&Event; 0]
    );
    assert_eq!(mesh.violations(), [] as [String; 0]);
}

#[test]
fn fast_fail_takes_sixteen_to_eighteen_seconds_with_the_default_timeouts() {
    let mut mesh = start(1, 16, Config::default(), fast_fail);
    assert_between(detection(&mut mesh, Sim::crash), 16, 18);
}

#[test]
fn a_machine_that_is_off_gets_the_whole_dead_timeout() {
    for (config, dead) in [(Config::default(), 30), (Config::default().quick(), 12)] {
        let mut mesh = start(1, 16, config, fast_fail);
        assert_between(detection(&mut mesh, Sim::suspend), dead - 2, dead);
    }
}

#[test]
fn the_default_detector_treats_a_crash_like_a_machine_that_is_off() {
    for (config, dead) in [(Config::default(), 30), (Config::default().quick(), 12)] {
        for fault in [Sim::crash, Sim::suspend] {
            let mut mesh = start(1, 16, config.clone(), |node| node);
            assert_between(detection(&mut mesh, fault), dead - 2, dead);
        }
    }
}

#[test]
fn a_refused_connection_is_forgotten_when_the_member_returns() {
    let mut mesh = start(1, 3, Config::default(), fast_fail);
    mesh.crash("n01");
    mesh.run_for(secs(6));
    mesh.start_as("n01", "n01.1", &["n00"]);
    mesh.run_for(secs(10));
    assert_eq!(mesh.belief("n00", "n01"), Some(Alive));
    assert_between(detection(&mut mesh, Sim::suspend), 28, 30);
}

#[test]
fn a_patient_detector_keeps_no_member_beyond_the_dead_timeout() {
    let patient = |node: NodeBuilder| node.failure_detector(Always(secs(3_600)));
    let mut mesh = start(1, 5, Config::default(), patient);
    assert_between(detection(&mut mesh, Sim::crash), 28, 30);
}

#[test]
fn a_hasty_detector_replaces_no_leader_whose_lease_is_valid() {
    let hasty = |node: NodeBuilder| node.failure_detector(Always(Duration::ZERO));
    for seed in 0..5 {
        let mut mesh = start(seed, 3, Config::default(), hasty);
        assert_eq!(mesh.acting_leaders()[0].0, "n02");
        mesh.pause("n02");
        let two = mesh.run_until(secs(25), |mesh| mesh.acting_leaders().len() > 1);
        assert_eq!(two, None, "seed {seed}");
        assert_eq!(mesh.belief("n00", "n02"), Some(Dead));
        assert_eq!(mesh.acting_leaders()[0].0, "n01");
    }
}

#[test]
fn a_hasty_detector_gives_no_second_leader_in_a_partition_with_expected_nodes() {
    let hasty = |node: NodeBuilder| node.failure_detector(Always(Duration::ZERO));
    let config = Config {
        expected_nodes: Some(5),
        ..Config::default()
    };
    for seed in 0..5 {
        let mut mesh = start(seed, 5, config.clone(), hasty);
        assert_eq!(mesh.acting_leaders()[0].0, "n04");
        mesh.split(&["n03", "n04"]);
        mesh.run_for(secs(40));
        assert_eq!(mesh.acting_leaders()[0].0, "n02");
        assert_eq!(mesh.violations(), [] as [String; 0]);
    }
}
