//! Each event ends: afterwards, a member makes as many calls and sends as many bytes as before.
//!
//! Only the search at the addresses of dead members and missing seeds remains.

use maia::Config;
use maia::sim::Sim;
use std::time::Duration;
use wait::search_size;

const ROUNDS: u32 = 30;

/// The most bytes of a search, which has one record.
const SEARCH_BYTES: f64 = 1_000.0;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[derive(Clone, Copy, Debug)]
enum Incident {
    Join,
    Leave,
    LeaveAndRestart,
    Crash,
    Restart,
    RestartAfterDeath,
    RestartWithFormerMembers,
    RestartElsewhere,
    Partition,
    ShortPause,
    LongPause,
    LateAnswers,
}

impl Incident {
    const ALL: [Self; 12] = [
        Self::Join,
        Self::Leave,
        Self::LeaveAndRestart,
        Self::Crash,
        Self::Restart,
        Self::RestartAfterDeath,
        Self::RestartWithFormerMembers,
        Self::RestartElsewhere,
        Self::Partition,
        Self::ShortPause,
        Self::LongPause,
        Self::LateAnswers,
    ];

    fn happen_to(self, name: &str, mesh: &mut Sim) {
        match self {
            Self::Join => mesh.start("new", &[name]),
            Self::Leave => {
                mesh.leave(name);
                mesh.run_for(secs(2));
                mesh.crash(name);
            }
            Self::LeaveAndRestart => {
                Self::Leave.happen_to(name, mesh);
                mesh.restart(name);
            }
            Self::Crash => mesh.crash(name),
            Self::Restart => mesh.restart(name),
            Self::RestartAfterDeath => {
                mesh.crash(name);
                mesh.run_for(secs(120));
                mesh.restart(name);
            }
            Self::RestartWithFormerMembers => {
                mesh.store_members(name);
                mesh.restart(name);
            }
            Self::RestartElsewhere => {
                mesh.crash(name);
                mesh.start_named("new", name, &["n02"]);
            }
            Self::Partition => {
                mesh.split(&[name, "n02"]);
                mesh.run_for(secs(120));
                mesh.heal();
            }
            Self::ShortPause => pause(mesh, name, secs(20)),
            Self::LongPause => pause(mesh, name, secs(120)),
            Self::LateAnswers => {
                let usual = mesh.network().clone();
                mesh.network().delay_at_most = secs(3);
                mesh.run_for(secs(40));
                *mesh.network() = usual;
            }
        }
    }
}

fn pause(mesh: &mut Sim, name: &str, time: Duration) {
    mesh.pause(name);
    mesh.run_for(time);
    mesh.resume(name);
}

/// What a member sends in a round.
#[derive(Debug)]
struct Cost {
    /// To members.
    calls: f64,
    /// To addresses without a member.
    searches: f64,
    bytes: f64,
}

fn idle_cost(mesh: &mut Sim, machines: &[String]) -> Cost {
    let running = mesh.running();
    let totals = |mesh: &Sim| {
        let calls: u64 = running.iter().map(|name| mesh.calls_to(name)).sum();
        let vacant = machines.iter().filter(|name| !running.contains(name));
        let searches: u64 = vacant.map(|name| mesh.calls_to(name)).sum();
        [calls, searches, mesh.bytes()]
    };
    let before = totals(mesh);
    mesh.run_for(ROUNDS * Config::default().gossip_interval);
    let after = totals(mesh);
    let turns = f64::from(ROUNDS) * running.len() as f64;
    let [calls, searches, bytes] = [0, 1, 2].map(|at| (after[at] - before[at]) as f64 / turns);
    Cost {
        calls,
        searches,
        bytes,
    }
}

fn formed(seed: u64, names: &[String], config: &Config) -> Sim {
    let mut mesh = Sim::empty(seed, config.clone());
    for name in names {
        mesh.start(name, &["n00"]);
    }
    mesh.run_for(secs(60));
    assert!(mesh.is_whole());
    mesh
}

fn names(size: usize) -> Vec<String> {
    (0..size).map(|number| format!("n{number:02}")).collect()
}

/// Each incident happens to the seed, to the leader and to another member.
fn sweep(size: usize, config: &Config) {
    let names = names(size);
    let mut faults = Vec::new();
    for seed in 0..search_size(1, 2) {
        for incident in Incident::ALL {
            for name in [&names[0], &names[1], &names[size - 1]] {
                let mut mesh = formed(seed, &names, config);
                assert_eq!(mesh.leader("n00"), Some(&*names[size - 1]));
                mesh.weigh();
                let before = idle_cost(&mut mesh, &names);
                incident.happen_to(name, &mut mesh);
                mesh.run_for(secs(60));
                let after = idle_cost(&mut mesh, &names);
                let has_ended = mesh.is_whole()
                    && after.calls <= 1.05 * before.calls
                    && after.searches <= 1.0
                    && after.bytes <= 1.1 * before.bytes + after.searches * SEARCH_BYTES;
                if !has_ended {
                    faults.push(format!(
                        "{incident:?} of {name}, seed {seed}: {before:.1?} became {after:.1?}"
                    ));
                }
            }
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn each_event_ends_in_a_small_mesh() {
    sweep(6, &Config::default());
}

#[test]
#[ignore = "slow"]
fn each_event_ends_in_a_mesh_with_votes() {
    let config = Config {
        expected_nodes: Some(17),
        ..Config::default()
    };
    sweep(16, &config);
}

/// The tombstones of restarted members must not crowd the lost members out of the search.
#[test]
fn a_partition_heals_at_once_after_many_restarts_on_both_sides() {
    for seed in 0..search_size(3, 20) {
        let mut mesh = formed(seed, &names(5), &Config::default());
        mesh.leave("n00");
        mesh.run_for(secs(2));
        mesh.crash("n00");
        mesh.split(&["n01", "n02"]);
        mesh.run_for(secs(120));
        for _ in 0..40 {
            mesh.start("n02", &["n01"]);
            mesh.start("n04", &["n03"]);
            mesh.run_for(secs(4));
        }
        mesh.heal();
        let took = mesh.run_until(secs(8), Sim::agrees_on_members);
        assert!(took.is_some(), "seed {seed}");
    }
}
