//! Random runs: faults are drawn from a seed, for a given number of events. From time to time all faults end, and the
//! mesh must converge. Runs with an odd seed set `expected_nodes`, and every other one of them has a lease of one second.
//! In every fifth run, the merge policies of the nodes change and disagree.
//!
//! Each run leaves out some kinds of fault, because a fault that repairs or hides another one would otherwise always be
//! present. (Groce et al., “Swarm Testing”, 2012.)

mod fault;
mod faults;
mod operations;
mod policies;

use super::{Network, Outsider, Sim};
use crate::proto::NodeBuilder;
use crate::values::config::Config;
use crate::values::id::NodeId;
use crate::values::rng::Rng;
use crate::values::time::Instant;
use fault::Fault;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// How long the mesh may take to converge after all faults have ended.
const RECOVERY: Duration = Duration::from_secs(180);

/// The longest time between two faults.
const LONGEST_PAUSE_SECONDS: f64 = 40.0;

/// The number of faults before a violation that a [`ChaosReport`] lists.
const LISTED_FAULTS: usize = 40;

/// The result of a random run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChaosReport {
    /// The seed, which gives the same run again.
    pub seed: u64,
    /// The number of nodes.
    pub nodes: usize,
    /// The number of events.
    pub events: u64,
    /// The virtual time of the run.
    pub time: Duration,
    /// How often each kind of fault occurred.
    pub struck: BTreeMap<&'static str, u64>,
    /// The last faults, with their times.
    pub story: Vec<String>,
    /// The violations of invariants; empty if there were none.
    pub violations: Vec<String>,
    /// The hash of the run.
    pub trace_hash: u64,
}

/// Runs `nodes` nodes, at least 3, for at least `events` events.
pub fn run(seed: u64, nodes: usize, events: u64) -> ChaosReport {
    run_chaos(Chaos::new(seed, nodes.max(3), false), seed, events)
}

/// The same in a mesh with a key, while an [`Outsider`] without it calls all nodes.
pub fn run_with_outsider(seed: u64, nodes: usize, events: u64) -> ChaosReport {
    run_chaos(Chaos::new(seed, nodes.max(3), true), seed, events)
}

fn run_chaos(mut chaos: Chaos, seed: u64, events: u64) -> ChaosReport {
    while chaos.sim.happened() < events && chaos.is_well() {
        chaos.cause_fault();
        let pause = chaos.rng.fraction() * chaos.rng.fraction() * LONGEST_PAUSE_SECONDS;
        chaos.sim.run_for(Duration::from_secs_f64(pause));
    }
    if chaos.is_well() {
        chaos.end_faults();
    }
    ChaosReport {
        seed,
        nodes: chaos.names.len(),
        events: chaos.sim.happened(),
        time: chaos.sim.now().since_start(),
        struck: chaos.struck,
        story: chaos.story.into(),
        violations: chaos.sim.violations().to_vec(),
        trace_hash: chaos.sim.trace_hash(),
    }
}

/// The kinds of fault, by the names in [`ChaosReport::struck`].
pub fn kinds() -> BTreeSet<&'static str> {
    fault::ALL
        .iter()
        .chain(fault::POLICIES)
        .map(|fault| fault.as_str())
        .collect()
}

#[derive(Debug)]
struct Chaos {
    sim: Sim,
    rng: Rng,
    names: Vec<String>,
    faults: Vec<Fault>,
    struck: BTreeMap<&'static str, u64>,
    story: VecDeque<String>,
    crashed: BTreeSet<String>,
    /// Paused processes and suspended machines.
    paused: BTreeSet<String>,
    /// When machines were suspended.
    suspended: BTreeMap<String, Instant>,
    left: BTreeSet<String>,
    draining: BTreeSet<String>,
    starved: BTreeSet<String>,
    liars: BTreeSet<String>,
    /// Links that were cut one by one.
    cuts: Vec<(String, String)>,
}

impl Chaos {
    fn new(seed: u64, nodes: usize, requires_key: bool) -> Self {
        let mut rng = Rng::from_seed(seed ^ 0x5eed);
        let config = Config {
            requires_key,
            expected_nodes: (seed % 2 == 1).then_some(nodes),
            ..Config::default()
        };
        let mut chaos = Self {
            sim: Sim::empty(seed, config),
            names: (0..nodes).map(|n| format!("n{n:02}")).collect(),
            faults: fault::some(&mut rng),
            rng,
            struck: BTreeMap::new(),
            story: VecDeque::new(),
            crashed: BTreeSet::new(),
            paused: BTreeSet::new(),
            suspended: BTreeMap::new(),
            left: BTreeSet::new(),
            draining: BTreeSet::new(),
            starved: BTreeSet::new(),
            liars: BTreeSet::new(),
            cuts: Vec::new(),
        };
        if seed % 4 == 3 {
            let rules = |node: NodeBuilder| node.lease_duration(Duration::from_secs(1));
            chaos.sim.set_rules(rules);
        }
        if seed % 5 == 1 {
            chaos.faults.extend(fault::POLICIES);
        }
        chaos.sim.watch();
        for place in 0..nodes {
            let seeds = if place == 0 { "n01" } else { "n00" };
            chaos.sim.start(&chaos.names[place].clone(), &[seeds]);
        }
        for name in &chaos.names {
            chaos.sim.reserve(&operations::twin(name));
        }
        if requires_key {
            chaos.add_outsider(seed);
        }
        chaos
    }

    /// Adds an outsider that knows the ids of the members, including those after some restarts.
    fn add_outsider(&mut self, seed: u64) {
        const STARTS: usize = 4;
        let members = self.names.iter().flat_map(|name| {
            let url = self.sim.url(name);
            let id = move |start| NodeId::new(&format!("{name}.{start}")).expect("a valid id");
            (1..=STARTS).map(move |start| (id(start), url.clone()))
        });
        let members = members.collect();
        self.sim.reserve("outsider");
        let url = self.sim.url("outsider");
        self.sim
            .place("outsider", Outsider::new(url, members, seed));
    }

    fn is_well(&self) -> bool {
        self.sim.violations().is_empty()
    }

    /// Causes a random fault, if that is possible at the moment.
    fn cause_fault(&mut self) {
        let fault = self.faults[self.rng.below(self.faults.len())];
        let Some(target) = self.apply(fault) else {
            return;
        };
        *self.struck.entry(fault.as_str()).or_default() += 1;
        if self.story.len() == LISTED_FAULTS {
            self.story.pop_front();
        }
        let now = self.sim.now().since_start();
        self.story
            .push_back(format!("{now:?}: {} {target}", fault.as_str()));
    }

    /// Ends all faults, and checks that the mesh converges.
    fn end_faults(&mut self) {
        *self.sim.network() = Network::default();
        self.cuts.clear();
        for name in &self.names {
            self.sim.admit_all(name);
        }
        for name in std::mem::take(&mut self.starved) {
            self.sim.starve(&name, None);
        }
        while self.resume_one().is_some() {}
        while self.rejoin_one().is_some() {}
        while self.restart_one().is_some() {}
        while self.replace_liar().is_some() {}
        while self.replace_duplicate().is_some() {}
        self.sim.must_become_whole(RECOVERY);
        self.sim.forget_the_past();
    }
}
