//! The requests in flight in the last ten minutes, and the requests of the last minute, for the page and `astromeshctl mesh top`.

use astromesh_core::api::{MeshStatus, NodeServers};
use hyper::StatusCode;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How often the requests in flight are read. Gossip reports those of other nodes no sooner.
pub(crate) const LOOK: Duration = Duration::from_secs(2);

/// Each sample is the greatest number of so many looks.
const LOOKS: usize = 5;

/// How many samples are kept: ten minutes.
pub(crate) const SAMPLES: usize = 60;

/// How many nodes and servers have samples. Each takes up to 200 bytes.
const MAX_SERIES: usize = 1_200;

/// The samples of a minute.
const MINUTE: usize = 6;

/// What was in flight, and how many requests there were.
#[derive(Debug, Default)]
pub(crate) struct RecentLoad {
    runs: AtomicU64,
    failures: AtomicU64,
    samples: Mutex<Samples>,
}

/// A node, or a server of this one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Node(Box<str>),
    Agent(Box<str>),
    Models(Box<str>),
}

#[derive(Debug, Default)]
struct Samples {
    looks: usize,
    series: BTreeMap<Subject, VecDeque<u16>>,
    /// The runs and failures until each of the last samples.
    counts: VecDeque<(u64, u64)>,
}

impl RecentLoad {
    /// Counts a response of an agent or a model.
    pub(crate) fn count(&self, status: StatusCode) {
        self.runs.fetch_add(1, Ordering::Relaxed);
        if status.is_server_error() {
            self.failures.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// All requests to agents and models since the start.
    pub(crate) fn requests(&self) -> u64 {
        self.runs.load(Ordering::Relaxed)
    }

    fn counts(&self) -> (u64, u64) {
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        (read(&self.runs), read(&self.failures))
    }

    /// The requests of the last minute, and how many of them failed.
    pub(crate) fn last_minute(&self) -> (u64, u64) {
        let samples = self.samples.lock();
        // Read after the lock: no sample is newer.
        let (runs, failures) = self.counts();
        let before = samples.counts.front().copied().unwrap_or_default();
        (runs - before.0, failures - before.1)
    }

    /// Takes the requests in flight at all nodes, by id, and at the servers of this one. Call this every [`LOOK`].
    pub(crate) fn look(&self, nodes: impl Iterator<Item = (String, u32)>, servers: NodeServers) {
        let nodes = nodes.map(|(id, load)| (Subject::Node(id.into()), load));
        let agents = servers.agents.into_iter();
        let agents = agents.map(|agent| (Subject::Agent(agent.name.into()), agent.active_requests));
        let models = servers.models.into_iter();
        let models = models.map(|one| (Subject::Models(one.name.into()), one.active_requests));
        self.add(&nodes.chain(agents).chain(models).collect());
    }

    fn add(&self, loads: &BTreeMap<Subject, u32>) {
        let counts = self.counts();
        let mut samples = self.samples.lock();
        let is_new = samples.looks.is_multiple_of(LOOKS);
        samples.looks += 1;
        if is_new {
            samples.counts.push_back(counts);
            if samples.counts.len() > MINUTE {
                samples.counts.pop_front();
            }
        }
        samples
            .series
            .retain(|subject, _| loads.contains_key(subject));
        for (subject, load) in loads {
            let load = u16::try_from(*load).unwrap_or(u16::MAX);
            if samples.series.len() >= MAX_SERIES && !samples.series.contains_key(subject) {
                continue;
            }
            let series = samples.series.entry(subject.clone()).or_default();
            match series.back_mut() {
                Some(last) if !is_new => *last = load.max(*last),
                _ => series.push_back(load),
            }
            if series.len() > SAMPLES {
                series.pop_front();
            }
        }
    }

    fn of(&self, subject: &Subject) -> Vec<u32> {
        let samples = self.samples.lock();
        let series = samples.series.get(subject).into_iter().flatten();
        series.map(|load| u32::from(*load)).collect()
    }

    /// Adds the samples to the members.
    pub(crate) fn add_to_members(&self, mesh: &mut MeshStatus) {
        for member in &mut mesh.members {
            member.recent_requests = self.of(&Subject::Node(member.node_id.as_str().into()));
        }
    }

    /// Adds the samples to the servers of this node.
    pub(crate) fn add_to_servers(&self, servers: &mut NodeServers) {
        for agent in &mut servers.agents {
            agent.recent_requests = self.of(&Subject::Agent(agent.name.as_str().into()));
        }
        for server in &mut servers.models {
            server.recent_requests = self.of(&Subject::Models(server.name.as_str().into()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_is_the_most_of_ten_seconds_and_ten_minutes_are_kept() {
        let load = RecentLoad::default();
        let ana = Subject::Node("ana".into());
        for look in 0..LOOKS as u32 {
            load.add(&[(ana.clone(), if look == 3 { 7 } else { 1 })].into());
        }
        load.add(&[(ana.clone(), 2)].into());
        assert_eq!(load.of(&ana), [7, 2]);
        for _ in 0..LOOKS * SAMPLES {
            load.add(&[(ana.clone(), 3)].into());
        }
        assert_eq!(load.of(&ana), [3; SAMPLES]);
        load.add(&BTreeMap::new());
        assert_eq!(load.of(&ana), [0; 0], "it is gone");
    }

    #[test]
    fn all_samples_fit_into_256_kib() {
        let load = RecentLoad::default();
        let loads: BTreeMap<_, _> = (0..2_000)
            .map(|number| (Subject::Node(format!("{number:032}").into()), 1))
            .collect();
        for _ in 0..LOOKS * SAMPLES {
            load.add(&loads);
        }
        let samples = load.samples.lock();
        assert_eq!(samples.series.len(), MAX_SERIES);
        let bytes = |(subject, series): (&Subject, &VecDeque<u16>)| {
            let Subject::Node(id) = subject else { return 0 };
            size_of_val(subject) + id.len() + size_of_val(series) + 2 * series.capacity()
        };
        let bytes: usize = samples.series.iter().map(bytes).sum();
        assert!(bytes <= 256 * 1_024, "{bytes}");
    }

    #[test]
    fn requests_and_failures_are_those_of_the_last_minute() {
        let load = RecentLoad::default();
        load.count(StatusCode::OK);
        load.count(StatusCode::BAD_GATEWAY);
        assert_eq!(load.last_minute(), (2, 1));
        for _ in 0..LOOKS * (MINUTE + 1) {
            load.add(&BTreeMap::new());
        }
        load.count(StatusCode::OK);
        assert_eq!(load.last_minute(), (1, 0));
    }
}
