//! Reports which nodes are ejected, as a whole or for some kinds of requests: to the log, the status and the metrics. `maia` decides that, and knows why.

use crate::network::Network;
use astromesh_core::api::{EventKind, RoutingState, RoutingStatus};
use astromesh_core::report::mesh_summary::CURRENT;
use astromesh_mesh::NodeContext;
use maia::NodeId;
use maia::selector::Health;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The time between two warnings about the same node. A node that fails half of its requests is ejected again and again.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The most kinds of requests that are named for one node.
const MAX_KINDS: usize = 8;

/// The nodes that are or were ejected. All others are healthy.
#[derive(Debug, Default)]
struct Ejections {
    nodes: Mutex<BTreeMap<NodeId, Ejection>>,
    /// How many requests have failed at each node, and when that number last grew.
    failures: Mutex<BTreeMap<NodeId, (u64, Instant)>>,
}

/// Why a node is not healthy.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cause {
    reason: String,
    /// The kinds of requests that it does not get. Empty if it gets none at all.
    kinds: Vec<String>,
    /// How many of its ejections are in their pause. Each failed test begins a new one.
    pauses: usize,
    /// Health checks test that all the time.
    is_unreachable: bool,
}

#[derive(Debug)]
struct Ejection {
    /// The last one, which stays when the ejection has ended.
    cause: Cause,
    start: Instant,
    /// When a request or a health check last showed the cause.
    confirmed: Instant,
    end: Option<Instant>,
    is_logged: bool,
    warned: Option<Instant>,
}

/// A change that operators should know.
#[derive(Debug, PartialEq, Eq)]
enum Change {
    /// The node gets no requests.
    Ejected,
    /// The node gets requests again after this time.
    Readmitted(Duration),
}

impl Ejections {
    /// Takes in how many requests have failed at each node so far.
    fn count_failures(&self, totals: impl Iterator<Item = (NodeId, u64)>, now: Instant) {
        let mut known = self.failures.lock();
        let before = std::mem::take(&mut *known);
        for (id, total) in totals {
            let unchanged = before.get(&id).filter(|(last, _)| *last == total);
            known.insert(id, unchanged.copied().unwrap_or((total, now)));
        }
    }

    /// Whether the last of the `total` failures of a node is still a problem.
    fn has_current_failure(&self, id: &NodeId, total: u64) -> bool {
        match self.failures.lock().get(id) {
            Some((known, at)) if *known == total => at.elapsed() < CURRENT,
            _ => total > 0,
        }
    }

    /// The kinds of requests for which a node was last ejected. Empty if it was ejected as a whole.
    fn kinds(&self, id: &NodeId) -> Vec<String> {
        let nodes = self.nodes.lock();
        let kinds = nodes.get(id).map(|ejection| ejection.cause.kinds.clone());
        kinds.unwrap_or_default()
    }

    /// Compares with the nodes that are unhealthy now, and returns what changed. `is_known` says whether a node still exists.
    fn review(
        &self,
        unhealthy: &BTreeMap<NodeId, Cause>,
        is_known: impl Fn(&NodeId) -> bool,
        now: Instant,
    ) -> Vec<(NodeId, Change)> {
        let mut nodes = self.nodes.lock();
        for (id, cause) in unhealthy {
            let mut last = nodes.get_mut(id);
            if let Some(lasting) = last.take_if(|last| last.end.is_none()) {
                if cause.is_unreachable || cause.pauses > lasting.cause.pauses {
                    lasting.confirmed = now;
                }
                lasting.cause.clone_from(cause);
            } else {
                let ejection = Ejection {
                    cause: cause.clone(),
                    start: now,
                    confirmed: now,
                    end: None,
                    is_logged: false,
                    warned: last.and_then(|last| last.warned),
                };
                nodes.insert(id.clone(), ejection);
            }
        }
        nodes.retain(|id, _| is_known(id));
        let changes = nodes.iter_mut().filter_map(|(id, ejection)| {
            let change = ejection.review(unhealthy.contains_key(id), now)?;
            Some((id.clone(), change))
        });
        changes.collect()
    }
}

impl Ejection {
    fn review(&mut self, is_unhealthy: bool, now: Instant) -> Option<Change> {
        if self.end.is_some() {
            return None;
        }
        if !is_unhealthy {
            self.end = Some(now);
            let lasted = now.saturating_duration_since(self.start);
            return self.is_logged.then_some(Change::Readmitted(lasted));
        }
        let is_recent = |at: Instant| now.saturating_duration_since(at) < WARNING_INTERVAL;
        if self.is_logged || self.warned.is_some_and(is_recent) {
            return None;
        }
        (self.is_logged, self.warned) = (true, Some(now));
        Some(Change::Ejected)
    }
}

/// Which nodes this one avoids, since when, and why.
#[derive(Debug)]
pub struct EjectionLog {
    context: Arc<NodeContext>,
    network: Arc<Network>,
    ejections: Ejections,
}

impl EjectionLog {
    pub(crate) fn new(context: &Arc<NodeContext>, network: &Arc<Network>) -> Self {
        Self {
            context: Arc::clone(context),
            network: Arc::clone(network),
            ejections: Ejections::default(),
        }
    }

    /// Returns the nodes that are not healthy, as a whole or for some kinds of requests.
    pub(crate) fn unhealthy(&self) -> BTreeMap<NodeId, Cause> {
        let mut nodes = BTreeMap::<NodeId, Cause>::new();
        let replicas = self.context.loads.failing_replicas().into_iter();
        for replica in replicas.filter(|replica| replica.health != Health::Healthy) {
            let cause = nodes.entry(replica.member).or_default();
            cause.pauses += usize::from(replica.health == Health::Ejected);
            if cause.kinds.len() < MAX_KINDS {
                let separator = if cause.kinds.is_empty() { "" } else { "; " };
                let reason = replica.failures.ejection.unwrap_or_default();
                cause.reason += &format!("{separator}{}: {reason}", replica.kind);
                cause.kinds.push(replica.kind);
            }
        }
        for id in self.context.loads.unhealthy() {
            let load = self.context.loads.member(&id);
            let cause = Cause {
                reason: load.failures().ejection.unwrap_or_default(),
                kinds: Vec::new(),
                pauses: usize::from(load.health() == Health::Ejected),
                is_unreachable: load.health() == Health::Unreachable,
            };
            nodes.insert(id, cause);
        }
        nodes
    }

    /// Returns whether this node sends requests to another one, and why not.
    pub fn routing_status(&self, id: &NodeId) -> RoutingStatus {
        let failures = self.context.loads.member(id).failures();
        let has_current_failure = self.ejections.has_current_failure(id, failures.total);
        let failing = failures.recent().or_else(|| {
            let replicas = self.context.loads.failing_replicas().into_iter();
            let mut replicas = replicas.filter(|replica| replica.member == *id);
            replicas.find_map(|it| Some(format!("{}: {}", it.kind, it.failures.recent()?)))
        });
        let nodes = self.ejections.nodes.lock();
        let ejection = nodes.get(id);
        let is_ejected = ejection.is_some_and(|ejection| ejection.end.is_none());
        let since = ejection.map(|ejection| ejection.end.unwrap_or(ejection.start));
        RoutingStatus {
            state: if is_ejected {
                RoutingState::Ejected
            } else {
                RoutingState::Healthy
            },
            since_seconds: since.map(|since| since.elapsed().as_secs_f64()),
            failing: failing.filter(|_| !is_ejected && has_current_failure),
            untested: is_ejected
                && !has_current_failure
                && ejection.is_some_and(|ejection| ejection.confirmed.elapsed() >= CURRENT),
            reason: ejection.map(|ejection| ejection.cause.reason.clone()),
            ejected_for: ejection
                .filter(|_| is_ejected)
                .map(|ejection| ejection.cause.kinds.clone())
                .unwrap_or_default(),
            failures: failures.total,
        }
    }

    /// Returns the names of the nodes that are ejected.
    pub fn ejected(&self) -> Vec<String> {
        let nodes = self.ejections.nodes.lock();
        let ejected = nodes.iter().filter(|(_, ejection)| ejection.end.is_none());
        ejected
            .filter_map(|(id, _)| self.network.name_of(id))
            .collect()
    }

    /// Logs which nodes were ejected or readmitted since the last call.
    pub(crate) fn report_ejections(&self, unhealthy: &BTreeMap<NodeId, Cause>) {
        let failures = self.context.loads.failures().into_iter();
        let totals = failures.map(|(id, failures)| (id, failures.total));
        self.ejections.count_failures(totals, Instant::now());
        let is_known = |id: &NodeId| self.network.name_of(id).is_some();
        for (id, change) in self.ejections.review(unhealthy, is_known, Instant::now()) {
            let name = self.network.name_of(&id).unwrap_or_default();
            let (kind, message, reason) = match change {
                Change::Ejected => {
                    let Cause { reason, kinds, .. } =
                        unhealthy.get(&id).cloned().unwrap_or_default();
                    // The only replica of an agent or a model still gets all its requests.
                    let message = match kinds.is_empty() {
                        true => format!("ejected, gets no requests: {reason}"),
                        false => format!("is avoided for {reason}"),
                    };
                    log::warn!("{name} {message}");
                    (EventKind::Ejected, message, Some(reason))
                }
                Change::Readmitted(lasted) => {
                    let seconds = lasted.as_secs_f64();
                    let kinds = self.ejections.kinds(&id);
                    let message = if kinds.is_empty() {
                        format!("healthy again, gets requests after {seconds:.1} s")
                    } else if let Some(kinds) = self.recovered_kinds(&id, kinds) {
                        format!("is no longer avoided for {kinds}, after {seconds:.1} s")
                    } else {
                        continue;
                    };
                    log::info!("{name} {message}");
                    (EventKind::Readmitted, message, None)
                }
            };
            if let Some(mesh) = &self.context.mesh {
                mesh.events.add_about(&id, name, kind, message, reason);
            }
        }
    }

    /// Names those of the `kinds` of requests for which a node is healthy again. An ejection also ends if there are no such requests any
    /// more, or if the node stops offering the agent, and neither is a recovery.
    fn recovered_kinds(&self, id: &NodeId, mut kinds: Vec<String>) -> Option<String> {
        let mut replicas = self.context.loads.failing_replicas();
        replicas.retain(|replica| replica.member == *id && replica.health == Health::Healthy);
        kinds.retain(|kind| replicas.iter().any(|replica| replica.kind == *kind));
        (!kinds.is_empty()).then(|| kinds.join(", "))
    }

    /// Logs the requests that failed since the last call, by node, the most first. `last` has the numbers at that time.
    pub(crate) fn report_failures(&self, last: &mut BTreeMap<NodeId, u64>) {
        let failures = self.context.loads.failures();
        let mut new: Vec<(u64, String)> = Vec::new();
        for (id, failures) in &failures {
            let count = failures
                .total
                .saturating_sub(last.get(id).copied().unwrap_or(0));
            if count > 0 {
                let name = self.network.name_of(id).unwrap_or_else(|| id.to_string());
                new.push((count, format!("{name}: {count} ({})", failures.last)));
            }
        }
        *last = failures
            .into_iter()
            .map(|(id, it)| (id, it.total))
            .collect();
        new.sort_by(|one, other| other.cmp(one));
        if !new.is_empty() {
            let nodes: Vec<String> = new.into_iter().map(|(_, text)| text).collect();
            log::warn!(
                "requests that failed in the last minute, by node: {}",
                nodes.join(", ")
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_ejected_again_and_again_is_logged_once_in_a_while() {
        let (ejections, start) = (Ejections::default(), Instant::now());
        let id: NodeId = "0123456789".parse().expect("an id");
        let review = |is_unhealthy: bool, seconds| {
            let unhealthy = is_unhealthy
                .then(|| (id.clone(), Cause::default()))
                .into_iter()
                .collect();
            let at = start + Duration::from_secs(seconds);
            let changes = ejections.review(&unhealthy, |_| true, at).into_iter();
            changes.map(|(_, change)| change).collect::<Vec<_>>()
        };
        assert_eq!(review(true, 0), [Change::Ejected]);
        assert_eq!(review(true, 1), []);
        let back = Change::Readmitted(Duration::from_secs(2));
        assert_eq!(review(false, 2), [back]);
        assert_eq!(review(true, 3), []);
        assert_eq!(review(false, 4), []);
        assert_eq!(review(true, 5), []);
        assert_eq!(review(true, 11), [Change::Ejected]);
    }
}
