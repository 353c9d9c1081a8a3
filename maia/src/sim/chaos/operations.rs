//! Faults of a random run that come from operating a service: deployments, suspended machines, wrong settings.

use super::Chaos;
use crate::proto::NodeBuilder;
use crate::values::id::NodeId;
use std::time::Duration;

/// How wrong the clock of a new machine can be, in milliseconds: local time instead of UTC, or a day.
const CLOCK_ERRORS: [i64; 4] = [-86_400_000, -5_400_000, 5_400_000, 86_400_000];

/// The failure and dead timeouts of nodes with other settings, in seconds.
const TIMEOUTS: [(u64, u64); 3] = [(6, 12), (10, 20), (15, 16)];

/// The leases of these nodes, in a mesh with `expected_nodes`.
const LEASES: [fn(NodeBuilder) -> NodeBuilder; 3] = [
    |node| node,
    |node| node.lease_duration(Duration::from_secs(1)),
    |node| node.lease_duration(Duration::from_secs(4)),
];

/// The seeds of new nodes. Two of these machines are in use at any time.
const SEEDS: [&str; 4] = ["n00", "n00b", "n01", "n01b"];

/// The machine on which a deployment starts the replacement of the node on `name`, and the reverse.
pub(super) fn twin(name: &str) -> String {
    let first = name.strip_suffix('b');
    first.map_or_else(|| format!("{name}b"), str::to_owned)
}

impl Chaos {
    /// Suspends the machine of the leader. When it resumes, its network comes back some seconds later.
    pub(super) fn resume_with_late_network(&mut self) -> Option<String> {
        let name = self.sim.acting_leaders().first()?.0.to_owned();
        if self.paused.contains(&name) || self.has_clock_jumped(&name) {
            return None;
        }
        self.sim.suspend(&name);
        let asleep = self.run_for_seconds(1.0, 90.0);
        self.sim.isolate(&name);
        self.sim.resume(&name);
        let late = self.run_for_seconds(1.0, 25.0);
        self.sim.heal();
        self.cuts.clear();
        Some(format!("{name} after {asleep:?}, network {late:?} later"))
    }

    /// Pauses this `share` of the nodes at once, as a host pauses its containers. They continue one by one.
    pub(super) fn pause_together(&mut self, share: f64) -> Option<String> {
        let mut names = self.names.clone();
        names.retain(|name| {
            !self.paused.contains(name) && !self.crashed.contains(name) && self.rng.chance(share)
        });
        names.first()?;
        for name in &names {
            self.sim.pause(name);
        }
        let paused = self.run_for_seconds(5.0, 120.0);
        let count = names.len();
        for name in self.rng.sample(names, count) {
            self.sim.resume(&name);
            self.run_for_seconds(0.0, 0.5);
        }
        Some(format!("{count} nodes for {paused:?}"))
    }

    pub(super) fn slow_down_names(&mut self) -> String {
        let lookup = Duration::from_secs([0, 5, 10][self.rng.below(3)]);
        self.sim.network().lookup = lookup;
        format!("{lookup:?}")
    }

    /// Gives all links the round trip of a satellite or of another continent, and all connections TLS.
    pub(super) fn lengthen_round_trips(&mut self) -> String {
        let way = Duration::from_millis([150, 300, 450][self.rng.below(3)]);
        let network = self.sim.network();
        (network.delay_at_least, network.delay_at_most) = (way, way.mul_f64(1.1));
        network.handshakes = 2;
        format!("{:?}", 2 * way)
    }

    pub(super) fn restart_with_former_members(&mut self) -> Option<String> {
        let name = self.random_running()?;
        self.sim.store_members(&name);
        self.sim.restart(&name);
        self.forget_process(&name);
        Some(name)
    }

    /// Replaces all nodes, in random order, by nodes on other machines. Some leave, and the others crash. Every other
    /// deployment begins in a mesh without faults.
    pub(super) fn deploy(&mut self) -> String {
        let is_calm = self.rng.chance(0.5);
        if is_calm {
            self.end_faults();
            let failure_timeout = self.sim.config().failure_timeout;
            self.sim.run_for(failure_timeout);
        }
        let longest_pause = [3.0, 8.0, 20.0][self.rng.below(3)];
        let count = self.names.len();
        for place in self.rng.sample((0..count).collect(), count) {
            self.replace(place, None);
            self.run_for_seconds(1.0, longest_pause);
        }
        format!("with pauses up to {longest_pause} s, without faults: {is_calm}")
    }

    fn replace(&mut self, place: usize, id: Option<&NodeId>) {
        let new = twin(&self.names[place]);
        let old = std::mem::replace(&mut self.names[place], new.clone());
        if self.rng.chance(0.5) {
            self.sim.leave(&old);
            self.run_for_seconds(0.0, 1.0);
        }
        self.sim.crash(&old);
        self.sim.starve(&old, None);
        self.starved.remove(&old);
        self.forget_process(&old);
        let error = if self.rng.chance(0.2) {
            self.clock_error()
        } else {
            0
        };
        self.sim.set_wall_off(&new, error);
        let seeds: Vec<&str> = SEEDS.into_iter().filter(|seed| *seed != new).collect();
        match id {
            Some(id) => self.sim.start_as(&new, id.as_str(), &seeds),
            None => self.sim.start(&new, &seeds),
        }
    }

    /// Restarts a node with its id, on its machine or on another one.
    pub(super) fn restart_with_same_id(&mut self) -> Option<String> {
        let name = self.random_running()?;
        let id = self.sim.id(&name)?.clone();
        let place = self.names.iter().position(|other| *other == name)?;
        // The first two machines are the only seeds of the first nodes.
        if place >= 2 && self.rng.chance(0.5) {
            self.replace(place, Some(&id));
        } else {
            self.restart_as(&name, Some(id));
        }
        Some(format!("{name} on {}", self.names[place]))
    }

    /// Restarts a node with the id of another one, which is often the leader. So `expected_nodes` still counts each process.
    pub(super) fn start_duplicate(&mut self) -> Option<String> {
        let original = match self.sim.acting_leaders().first() {
            Some((leader, _)) if self.rng.chance(0.5) => (*leader).to_owned(),
            _ => self.random_running()?,
        };
        let name = self.random_running().filter(|name| *name != original)?;
        let id = self.sim.id(&original)?.clone();
        self.restart_as(&name, Some(id));
        Some(format!("{name} as {original}"))
    }

    /// Restarts one of two processes that have the same id with a new one.
    pub(super) fn replace_duplicate(&mut self) -> Option<String> {
        let mut names = self.sim.running();
        names.retain(|name| {
            self.sim
                .id(name)
                .is_some_and(|id| self.sim.world.processes_with(id) > 1)
        });
        let name = self.rng.sample(names, 1).pop()?;
        self.restart_as(&name, None);
        Some(name)
    }

    fn restart_as(&mut self, name: &str, id: Option<NodeId>) {
        let place = self.sim.world.place_of(name);
        self.sim.world.boot(place, id);
        self.forget_process(name);
    }

    pub(super) fn restart_with_wrong_clock(&mut self) -> Option<String> {
        let (name, error) = (self.random_running()?, self.clock_error());
        self.sim.set_wall_off(&name, error);
        self.sim.restart(&name);
        self.forget_process(&name);
        Some(format!("{name} by {error} ms"))
    }

    pub(super) fn restart_with_other_timeouts(&mut self) -> Option<String> {
        let name = self.random_running()?;
        let (failure, dead) = TIMEOUTS[self.rng.below(TIMEOUTS.len())];
        let [failure, dead] = [failure, dead].map(Duration::from_secs);
        let usual = self.sim.world.rules;
        if self.sim.config().expected_nodes.is_some() {
            self.sim.set_rules(LEASES[self.rng.below(LEASES.len())]);
        }
        self.sim.restart_with_timeouts(&name, failure, dead);
        self.sim.set_rules(usual);
        self.forget_process(&name);
        Some(format!("{name} with {failure:?} and {dead:?}"))
    }

    fn clock_error(&mut self) -> i64 {
        CLOCK_ERRORS[self.rng.below(CLOCK_ERRORS.len())]
    }

    /// Forgets the faults of a process that has ended.
    fn forget_process(&mut self, name: &str) {
        self.suspended.remove(name);
        for names in [
            &mut self.crashed,
            &mut self.paused,
            &mut self.left,
            &mut self.draining,
            &mut self.liars,
        ] {
            names.remove(name);
        }
    }

    /// Runs the simulation for a random time, and returns it.
    fn run_for_seconds(&mut self, least: f64, most: f64) -> Duration {
        let time = Duration::from_secs_f64(least + self.rng.fraction() * (most - least));
        self.sim.run_for(time);
        time
    }
}
