//! Nodes that join and leave again and again do not make the member lists or the messages grow.

use maia::sim::Sim;
use maia::view::Status::Alive;
use maia::{Config, Limits};
use std::time::Duration;
use wait::search_size;

/// Nodes that run during the whole test.
const PERMANENT: [&str; 3] = ["ana", "bob", "cid"];
/// Number of addresses that the other nodes use in turn.
const ADDRESSES: usize = 16;
/// Number of cycles in one measurement.
const MEASURED_CYCLES: u64 = 200;

const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// The result of one measurement.
#[derive(Debug)]
struct Cost {
    /// Bytes that all nodes sent.
    bytes: u64,
    /// Length of the debug output of the permanent nodes. It contains their whole state.
    state: usize,
    rows: usize,
    remembered: usize,
}

struct Mesh {
    sim: Sim,
    cycles: u64,
}

impl Mesh {
    fn new(config: Config) -> Self {
        let mut sim = Sim::empty(1, config);
        for name in PERMANENT {
            sim.start(name, if name == "ana" { &[] } else { &["ana"] });
        }
        sim.run_for(Duration::from_secs(10));
        sim.weigh();
        Self { sim, cycles: 0 }
    }

    /// A node with a new id joins, leaves and stops.
    fn cycle(&mut self) {
        let guest = format!("guest{}", self.cycles % ADDRESSES as u64);
        self.cycles += 1;
        self.sim.start(&guest, &["ana"]);
        self.sim.run_for(millis(250));
        assert_eq!(self.sim.belief("ana", &guest), Some(Alive), "{guest}");
        self.sim.leave(&guest);
        self.sim.run_for(millis(100));
        for name in PERMANENT {
            assert_ne!(self.sim.belief(name, &guest), Some(Alive), "{guest}");
        }
        self.sim.crash(&guest);
    }

    fn run_to(&mut self, cycle: u64) {
        while self.cycles < cycle {
            self.cycle();
        }
    }

    fn cost(&mut self) -> Cost {
        let before = self.sim.bytes();
        self.run_to(self.cycles + MEASURED_CYCLES);
        let nodes = PERMANENT.map(|name| self.sim.node(name).expect("it runs"));
        Cost {
            bytes: self.sim.bytes() - before,
            state: nodes.iter().map(|node| format!("{node:?}").len()).sum(),
            rows: nodes.iter().map(|node| node.rows()).max().unwrap_or(0),
            remembered: nodes
                .iter()
                .map(|node| node.remembered())
                .max()
                .unwrap_or(0),
        }
    }
}

fn is_within_percent(one: f64, other: f64, percent: f64) -> bool {
    (one - other).abs() <= one.max(other) * percent / 100.0
}

fn assert_same_cost(early: &Cost, late: &Cost) {
    let bytes = (early.bytes as f64, late.bytes as f64);
    assert!(
        is_within_percent(bytes.0, bytes.1, 5.0),
        "{early:?} {late:?}"
    );
    let state = (early.state as f64, late.state as f64);
    assert!(
        is_within_percent(state.0, state.1, 5.0),
        "{early:?} {late:?}"
    );
}

#[test]
fn repeated_joins_and_leaves_do_not_increase_the_cost() {
    let mut mesh = Mesh::new(Config {
        limits: Limits {
            remembered: 200,
            ..Limits::default()
        },
        ..Config::default()
    });
    mesh.run_to(search_size(600, 1_000));
    let early = mesh.cost();
    mesh.run_to(search_size(1_000, 2_800));
    let late = mesh.cost();
    assert_same_cost(&early, &late);
    assert_eq!(late.remembered, 200, "as many as the limit allows");
    assert!(late.rows <= ADDRESSES + PERMANENT.len(), "{late:?}");
    assert!(mesh.sim.is_whole());
}

#[test]
#[ignore = "huge"]
#[expect(clippy::print_stderr, reason = "the results of the measurement")]
fn a_hundred_thousand_joins_and_leaves_cost_no_more_than_a_thousand() {
    let mut mesh = Mesh::new(Config::default());
    mesh.run_to(1_000);
    let early = mesh.cost();
    mesh.run_to(10_000);
    let full = mesh.cost();
    mesh.run_to(100_000 - MEASURED_CYCLES);
    let late = mesh.cost();
    eprintln!("at 1,000 {early:?}\nat 10,000 {full:?}\nat 100,000 {late:?}");
    assert!(is_within_percent(
        early.bytes as f64,
        late.bytes as f64,
        5.0
    ));
    assert_same_cost(&full, &late);
    assert_eq!(late.remembered, Limits::default().remembered);
    assert!(late.rows <= ADDRESSES + PERMANENT.len());
    assert!(mesh.sim.is_whole());
}
