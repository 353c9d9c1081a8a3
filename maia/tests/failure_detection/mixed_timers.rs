//! Members with different gossip intervals and timeouts, as in a rolling update of the settings.

use maia::sim::Sim;
use maia::view::Status::{Alive, Dead, Suspect};
use maia::{Config, Event, Rng};
use std::time::Duration;
use wait::search_size;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Settings with these times in milliseconds.
fn timers(gossip: u64, failure: u64, dead: u64) -> Config {
    Config {
        gossip_interval: Duration::from_millis(gossip),
        failure_timeout: Duration::from_millis(failure),
        dead_timeout: Duration::from_millis(dead),
        ..Config::default()
    }
}

fn fast() -> Config {
    timers(200, 1_000, 2_000)
}

fn start(seed: u64, nodes: usize, config: Config) -> Sim {
    let mut mesh = Sim::empty(seed, config);
    for number in 0..nodes {
        mesh.start(&format!("n{number}"), &["n0"]);
    }
    mesh.run_for(secs(40));
    assert!(mesh.is_whole());
    mesh
}

fn alarms(mesh: &Sim) -> Vec<String> {
    let events = mesh.events().iter();
    let alarms = events.filter(|it| matches!(it.event, Event::Suspected(_) | Event::Dead(_)));
    let lines = alarms.map(|it| format!("{}: {}", it.by, it.event));
    lines.collect()
}

#[test]
fn a_rolling_update_of_the_timers_raises_no_alarm() {
    for (old, new) in [(Config::default(), fast()), (fast(), Config::default())] {
        let mut mesh = start(1, 8, old);
        *mesh.config() = new;
        for number in 0..8 {
            let (name, seed) = (format!("n{number}"), format!("n{}", (number + 1) % 8));
            mesh.leave(&name);
            mesh.run_for(secs(1));
            mesh.start(&name, &[&seed]);
            mesh.run_for(Duration::from_millis(100));
            assert!(mesh.agrees_on_members(), "after the start of {name}");
            mesh.run_for(secs(20));
        }
        assert_eq!(alarms(&mesh), [] as [String; 0]);
    }
}

#[test]
fn one_node_with_half_the_interval_adds_little_traffic() {
    let bytes_with = |config: Config| {
        let mut mesh = start(1, 15, Config::default());
        *mesh.config() = config;
        mesh.start("new", &["n0"]);
        mesh.run_for(secs(200));
        mesh.weigh();
        mesh.run_for(secs(60));
        mesh.bytes()
    };
    let same = bytes_with(Config::default());
    let mixed = bytes_with(timers(1_000, 15_000, 30_000));
    assert!(mixed < same + same / 8, "{mixed} bytes instead of {same}");
}

/// The second member publishes an interval of a minute, of which three are more than ten times the timeout.
#[test]
fn a_slow_member_gets_three_intervals_and_at_most_ten_times_the_timeout() {
    for (config, allowed) in [
        (Config::default(), 6),
        (timers(60_000, 180_000, 360_000), 10),
    ] {
        let mut mesh = Sim::empty(1, fast());
        mesh.start("fast", &[]);
        *mesh.config() = config;
        mesh.start("slow", &["fast"]);
        mesh.run_for(Duration::from_millis(50));
        mesh.crash("slow");
        mesh.run_for(secs(allowed) - Duration::from_millis(100));
        assert_eq!(mesh.belief("fast", "slow"), Some(Alive));
        mesh.run_for(Duration::from_millis(700));
        assert_eq!(mesh.belief("fast", "slow"), Some(Suspect));
        mesh.run_for(Duration::from_millis(500));
        assert_eq!(mesh.belief("fast", "slow"), Some(Dead));
    }
}

/// No other member has its interval, so its round does not show how old its heartbeat is.
#[test]
fn new_nodes_do_not_pass_on_the_last_slow_member_after_its_crash() {
    let mut mesh = start(1, 1, Config::default());
    *mesh.config() = fast();
    mesh.start("f0", &["n0"]);
    mesh.run_for(secs(10));
    mesh.crash("n0");
    for number in 1..8 {
        mesh.run_for(secs(2));
        let name = format!("f{number}");
        mesh.start(&name, &[&format!("f{}", number - 1)]);
        mesh.run_for(secs(1));
        assert_eq!(mesh.belief(&name, "n0"), None, "{name}");
    }
}

/// Each member votes for its own `failure_timeout`, which can end before the next gossip round of the leader.
#[test]
fn a_leader_keeps_its_lease_among_members_with_any_other_timers() {
    const NAMES: [&str; 5] = ["n0", "n1", "n2", "n3", "n4"];
    let messages_with = |leader: &Config, others: &Config, delay: u64| {
        let mut mesh = Sim::empty(1, fast());
        mesh.network().delay_at_most = Duration::from_millis(delay);
        for name in NAMES {
            let config = if name == "n4" { leader } else { others };
            *mesh.config() = Config {
                expected_nodes: Some(NAMES.len()),
                ..config.clone()
            };
            mesh.start(name, &NAMES);
        }
        mesh.run_for(secs(40));
        let times = (leader.failure_timeout, others.failure_timeout);
        let [("n4", term)] = mesh.acting_leaders()[..] else {
            panic!("n4 has no lease with {times:?} and {delay} ms");
        };
        let before = mesh.messages();
        let change = mesh.run_until(secs(30), |mesh| mesh.acting_leaders() != [("n4", term)]);
        assert_eq!(change, None, "with {times:?} and {delay} ms");
        mesh.messages() - before
    };
    let settings = [fast(), timers(500, 3_000, 6_000), Config::default()];
    let most = messages_with(&fast(), &fast(), 2);
    for leader in &settings {
        for others in &settings {
            for delay in [2, 100] {
                let messages = messages_with(leader, others, delay);
                assert!(messages <= most + most / 10, "{messages}, not {most}");
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn mixed_timers_never_give_two_leases() {
    const NAMES: [&str; 5] = ["n0", "n1", "n2", "n3", "n4"];
    let settings = [
        fast(),
        timers(500, 3_000, 6_000),
        Config::default(),
        timers(5_000, 30_000, 60_000),
    ];
    let has_two = |mesh: &Sim| mesh.acting_leaders().len() > 1;
    for seed in 0..search_size(4, 40) {
        let (mut mesh, mut rng) = (Sim::empty(seed, fast()), Rng::from_seed(seed));
        let start_any = |mesh: &mut Sim, name: &str, rng: &mut Rng| {
            *mesh.config() = Config {
                expected_nodes: Some(NAMES.len()),
                ..settings[rng.below(settings.len())].clone()
            };
            mesh.start(name, &NAMES);
        };
        for name in NAMES {
            start_any(&mut mesh, name, &mut rng);
        }
        for _ in 0..4 {
            assert_eq!(mesh.run_until(secs(60), has_two), None, "seed {seed}");
            let [(leader, _)] = mesh.acting_leaders()[..] else {
                panic!("no leader with the seed {seed}");
            };
            let (leader, other) = (leader.to_owned(), NAMES[rng.below(NAMES.len())]);
            mesh.split(&[&leader, other]);
            assert_eq!(mesh.run_until(secs(40), has_two), None, "seed {seed}");
            assert_eq!(mesh.acting_leaders().len(), 1, "seed {seed}");
            mesh.heal();
            start_any(&mut mesh, other, &mut rng);
        }
    }
}
