//! The requests in flight in the last ten minutes, for the page and `astromeshctl mesh top`.

use astromesh_core::api::NodeServers;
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

/// What was in flight, and how many requests there were.
#[derive(Debug, Default)]
pub(crate) struct RecentLoad {
    runs: AtomicU64,
    samples: Mutex<Samples>,
}

/// A node, a server of this one, or what this one has forwarded.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Node(Box<str>),
    Agent(Box<str>),
    Models(Box<str>),
    Forwarded,
}

#[derive(Debug, Default)]
struct Samples {
    looks: usize,
    series: BTreeMap<Subject, VecDeque<u16>>,
}

impl RecentLoad {
    /// Counts a response of an agent or a model.
    pub(crate) fn count_request(&self) {
        self.runs.fetch_add(1, Ordering::Relaxed);
    }

    /// All requests to agents and models since the start.
    pub(crate) fn requests(&self) -> u64 {
        self.runs.load(Ordering::Relaxed)
    }

    /// Takes the requests in flight at all nodes, by id, and at the servers of this one. Call this every [`LOOK`].
    pub(crate) fn look(&self, nodes: impl Iterator<Item = (String, u32)>, servers: NodeServers) {
        let nodes = nodes.map(|(id, load)| (Subject::Node(id.into()), load));
        let agents = servers.agents.into_iter();
        let agents = agents.map(|agent| (Subject::Agent(agent.name.into()), agent.active_requests));
        let models = servers.models.into_iter();
        let models = models.map(|one| (Subject::Models(one.name.into()), one.active_requests));
        let forwarded = [(Subject::Forwarded, servers.forwarded_requests)];
        self.add(&nodes.chain(agents).chain(models).chain(forwarded).collect());
    }

    fn add(&self, loads: &BTreeMap<Subject, u32>) {
        let mut samples = self.samples.lock();
        let is_new = samples.looks.is_multiple_of(LOOKS);
        samples.looks += 1;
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

    /// Returns the samples of the requests that the node with this id has run.
    pub(crate) fn of_node(&self, id: &str) -> Vec<u32> {
        self.of(&Subject::Node(id.into()))
    }

    /// Adds the samples to the servers of this node.
    pub(crate) fn add_to_servers(&self, servers: &mut NodeServers) {
        servers.recent_forwarded_requests = self.of(&Subject::Forwarded);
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
}
