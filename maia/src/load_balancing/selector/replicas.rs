//! The health of replicas. A replica is one member for one kind of request, such as the runs of one agent.
//!
//! A failed connection counts for the whole member, in its `MemberLoad`. An answer counts only for the replica that gave it: a broken
//! agent does not eject the other agents of its node, and their successes do not hide it.

use crate::load_balancing::selector::changes::Changes;
use crate::load_balancing::selector::comparison::{Comparison, Tally, Turn};
use crate::load_balancing::selector::failures::{Failures, RECENT};
use crate::load_balancing::selector::health::{
    Health, HealthMonitor, LatencyBaseline, Outcome, locked, median,
};
use crate::load_balancing::selector::missed_keys::MissedKeys;
use crate::values::id::NodeId;
use crate::values::rng::Rng;
use crate::values::time::Instant;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The replicas for one kind of request, with their health. A [`RoutingTable`] has one for each agent and each service, and
/// [`LoadTracker::replicas`] has others.
///
/// [`RoutingTable`]: crate::selector::RoutingTable
/// [`LoadTracker::replicas`]: crate::selector::LoadTracker::replicas
#[derive(Debug, Default)]
pub struct Replicas {
    kind: String,
    baseline: Arc<LatencyBaseline>,
    /// How many requests were sent that could have gone to another member, and that no affinity key assigned. Turns are counted in these.
    sent: AtomicU64,
    /// How many replicas are ejected, also for one key, or take turns. While there is none, a selection needs no lock.
    impaired: AtomicUsize,
    state: Mutex<State>,
}

/// A replica that has failed or was ejected, as [`LoadTracker::failing_replicas`](crate::selector::LoadTracker::failing_replicas) lists it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ReplicaStatus {
    /// The member.
    pub member: NodeId,
    /// The kind of request, such as `agent "coder"`.
    pub kind: String,
    /// The health of the member for this kind.
    pub health: Health,
    /// Its failures, and why it was ejected.
    pub failures: Failures,
}

#[derive(Debug, Default)]
struct State {
    /// A replica is added with the outcome of its first request.
    replicas: BTreeMap<NodeId, Replica>,
    /// The outcomes at all replicas.
    all: Tally,
    /// The time of the first review after the last outcome, and the number of outcomes then.
    used: (Instant, u64),
    /// Whether the last outcome is recent.
    is_idle: bool,
    /// The impaired replicas at the last review.
    reviewed: Vec<(NodeId, Health, Turn)>,
}

#[derive(Debug, Default)]
struct Replica {
    monitor: HealthMonitor,
    comparison: Option<Box<Comparison>>,
    missed_keys: MissedKeys,
    /// The outcomes at all replicas after the last one at this replica.
    last: Tally,
    /// How many other members could have taken its last request.
    alternatives: u16,
}

/// What a selection needs to know of a replica.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Standing {
    pub(super) health: Health,
    pub(super) turn: Turn,
    /// Whether it has missed several requests in a row.
    pub(super) is_persistent: bool,
    /// How much later than usual it answers. `None` if it is not only slow, but misses requests.
    pub(super) extra_latency: Option<Duration>,
}

/// How a request came to its replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct Placement {
    /// The hash of the affinity key that assigned it.
    pub(super) key: Option<u64>,
    /// The turn of the replica when it was chosen.
    pub(super) turn: Turn,
    /// How many other members could have taken it.
    pub(super) alternatives: u16,
}

/// A request that was sent to a replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    placement: Placement,
    /// [`Replicas::sent`] with this request.
    number: u64,
    is_probe: bool,
}

/// How a request ended.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ending<'a> {
    /// With a complete answer, which began after `latency` and took the `rest` of the time.
    Completed { latency: Duration, rest: Duration },
    /// With this outcome, and the reason if it is a failure.
    Outcome(Outcome, Option<&'a str>),
    /// The replica refused it for this reason.
    Refused(&'a str),
    /// Without an answer, after a time that is not known.
    Unanswered,
}

impl Replicas {
    pub(super) fn new(kind: String) -> Self {
        Self {
            kind,
            ..Self::default()
        }
    }

    pub(super) fn baseline(&self) -> &Arc<LatencyBaseline> {
        &self.baseline
    }

    pub(super) fn is_any_impaired(&self) -> bool {
        self.impaired.load(Ordering::Relaxed) > 0
    }

    /// The replicas that are not healthy or take turns, in the order of their ids.
    pub(super) fn impaired(&self) -> Vec<(NodeId, Standing)> {
        if !self.is_any_impaired() {
            return Vec::new();
        }
        let (state, sent) = (locked(&self.state), self.sent.load(Ordering::Relaxed));
        let replicas = state.replicas.iter();
        replicas
            .filter(|(_, replica)| replica.is_impaired())
            .map(|(id, replica)| {
                (
                    id.clone(),
                    replica.standing(state.all, sent, &self.baseline),
                )
            })
            .collect()
    }

    /// The members whose replicas are ejected for the affinity key with this hash.
    pub(super) fn ejected_for(&self, key: u64) -> Vec<NodeId> {
        let state = locked(&self.state);
        let replicas = state.replicas.iter();
        let ejected = replicas.filter(|(_, replica)| replica.missed_keys.is_ejected_for(key));
        ejected.map(|(id, _)| id.clone()).collect()
    }

    /// A request is sent to the replica on the member `id`.
    pub(super) fn begin(&self, id: &NodeId, placement: Placement) -> Sent {
        let takes_turn = placement.key.is_none() && placement.alternatives > 0;
        let step = u64::from(takes_turn);
        let mut sent = Sent {
            placement,
            number: self.sent.fetch_add(step, Ordering::Relaxed) + step,
            is_probe: false,
        };
        if !self.is_any_impaired() {
            return sent;
        }
        if let Some(replica) = locked(&self.state).replicas.get_mut(id) {
            sent.is_probe = replica.monitor.begin();
            if let (true, Some(comparison)) = (takes_turn, &mut replica.comparison) {
                comparison.next_turn = sent.next_turn();
            }
        }
        sent
    }

    /// Records how a request to the replica on the member `id` ended.
    pub(super) fn end(&self, id: &NodeId, sent: &Sent, ending: Ending<'_>) {
        let is_ignored = matches!(ending, Ending::Outcome(Outcome::Ignored, _));
        if is_ignored && !sent.is_probe {
            return;
        }
        let State { replicas, all, .. } = &mut *locked(&self.state);
        let replica = match replicas.get_mut(id) {
            Some(replica) => replica,
            None => replicas.entry(id.clone()).or_default(),
        };
        let was_impaired = replica.is_impaired();
        replica.end(sent, ending, all, &self.baseline);
        match (was_impaired, replica.is_impaired()) {
            (false, true) => drop(self.impaired.fetch_add(1, Ordering::Relaxed)),
            (true, false) => drop(self.impaired.fetch_sub(1, Ordering::Relaxed)),
            _ => {}
        }
    }

    /// Ejects replicas that are too slow, and makes those half-open whose pause is over. Returns how many replicas there are.
    pub(super) fn review(&self, now: Instant, changes: &Changes) -> usize {
        let state = &mut *locked(&self.state);
        let all = state.all;
        if state.used.1 != all.total() {
            state.used = (now, all.total());
        }
        state.is_idle = now.since(state.used.0) > RECENT;
        let monitors = state.replicas.values().map(|replica| &replica.monitor);
        let median = median(monitors.filter_map(HealthMonitor::average).collect());
        let mut reviewed = Vec::new();
        for (id, replica) in &mut state.replicas {
            // If requests are rare, a pause is over before each of them. They must not all be probes.
            let may_probe = (all - replica.last).total() >= 2 * u64::from(replica.alternatives);
            replica.monitor.review(now, all.total(), median, may_probe);
            replica.missed_keys.review(now);
            if replica.is_impaired() {
                let standing =
                    replica.standing(all, self.sent.load(Ordering::Relaxed), &self.baseline);
                reviewed.push((id.clone(), standing.health, standing.turn));
            }
        }
        if reviewed != state.reviewed {
            state.reviewed = reviewed;
            changes.notify();
        }
        self.count_impaired(state);
        state.replicas.len()
    }

    /// Removes the replicas on members for which `exists` returns false. Returns how many.
    pub(super) fn retain(&self, exists: impl Fn(&NodeId) -> bool) -> usize {
        let state = &mut *locked(&self.state);
        let before = state.replicas.len();
        state.replicas.retain(|id, _| exists(id));
        self.count_impaired(state);
        before - state.replicas.len()
    }

    /// How much is lost if these replicas are forgotten: more if one is impaired, and more the later they were used.
    pub(super) fn importance(&self) -> (bool, Instant) {
        (self.is_any_impaired(), locked(&self.state).used.0)
    }

    /// The replicas that have failed or were ejected, unless this kind of request is no longer sent.
    pub(super) fn failing(&self) -> Vec<ReplicaStatus> {
        let state = locked(&self.state);
        let replicas = state.replicas.iter().filter(|_| !state.is_idle);
        let status = |(id, replica): (&NodeId, &Replica)| {
            let failures = replica.monitor.log.as_deref()?.clone();
            Some(ReplicaStatus {
                member: id.clone(),
                kind: self.kind.clone(),
                health: replica.monitor.health,
                failures,
            })
        };
        replicas.filter_map(status).collect()
    }

    fn count_impaired(&self, state: &State) {
        let replicas = state.replicas.values();
        let count = replicas.filter(|replica| replica.is_impaired()).count();
        self.impaired.store(count, Ordering::Relaxed);
    }
}

impl Replica {
    fn is_impaired(&self) -> bool {
        self.monitor.health != Health::Healthy
            || self.comparison.is_some()
            || self.missed_keys.is_ejected_for_any()
    }

    fn standing(&self, all: Tally, sent: u64, usual: &LatencyBaseline) -> Standing {
        let comparison = self.comparison.as_deref();
        let mut extra_latency = None;
        if !comparison.is_some_and(Comparison::has_several_misses) {
            extra_latency = Some(self.monitor.extra_latency(usual));
        }
        Standing {
            extra_latency,
            health: self.monitor.health,
            turn: comparison.map_or(Turn::Free, |it| it.turn(all, sent)),
            is_persistent: comparison.is_some_and(Comparison::is_persistent),
        }
    }

    fn end(&mut self, sent: &Sent, ending: Ending<'_>, all: &mut Tally, usual: &LatencyBaseline) {
        let Placement {
            key, alternatives, ..
        } = sent.placement;
        if let Ending::Outcome(_, Some(reason)) = ending {
            self.monitor.log.get_or_insert_default().add(reason);
        }
        match ending {
            Ending::Completed { latency, rest } => self.succeeded(key, latency, rest, all, usual),
            Ending::Outcome(Outcome::Success(latency), _) => {
                self.succeeded(key, latency, Duration::ZERO, all, usual);
            }
            Ending::Outcome(Outcome::Ignored, _) => {}
            // The caller may only have skipped this member.
            Ending::Outcome(Outcome::Abandoned(waited), _) if !usual.is_overdue(waited) => {}
            Ending::Outcome(outcome @ (Outcome::Failure | Outcome::Abandoned(_)), _) => {
                if self.is_new_miss(sent, true) {
                    self.monitor.answered(outcome, usual);
                    let is_failure = match outcome {
                        Outcome::Abandoned(waited) => usual.is_long_overdue(waited),
                        _ => true,
                    };
                    self.missed(sent, all, is_failure);
                }
            }
            Ending::Refused(reason) => self.refused(sent, reason, all),
            Ending::Unanswered => {
                if self.is_new_miss(sent, false) {
                    self.missed(sent, all, false);
                }
            }
        }
        if sent.is_probe {
            self.monitor.abandon_probe();
        }
        self.last = *all;
        // A request that only this member may take says nothing about the number of the others.
        self.alternatives = match key {
            Some(_) => self.alternatives.max(alternatives),
            None => alternatives,
        };
    }

    fn succeeded(
        &mut self,
        key: Option<u64>,
        latency: Duration,
        rest: Duration,
        all: &mut Tally,
        usual: &LatencyBaseline,
    ) {
        match key {
            // The requests of one key are no sample of all requests: a long conversation is slow on every member.
            Some(key) => {
                self.monitor.succeeded_without_latency();
                self.missed_keys.remove(key);
            }
            None => self.monitor.completed(latency, rest, usual),
        }
        self.comparison.take_if(|it| it.add_success(*all));
        all.accepted += 1;
    }

    /// Whether a miss says something about the replica: it is a probe, or no earlier request with its key has missed.
    fn is_new_miss(&mut self, sent: &Sent, is_failure: bool) -> bool {
        let key = sent.placement.key;
        key.is_none_or(|key| self.missed_keys.insert(key, is_failure)) || sent.is_probe
    }

    fn missed(&mut self, sent: &Sent, all: &mut Tally, is_failure: bool) -> &mut Comparison {
        let new = || Box::new(Comparison::new(*all, sent.next_turn()));
        let comparison = self.comparison.get_or_insert_with(new);
        comparison.add_miss(*all, is_failure);
        all.missed += 1;
        comparison
    }

    fn refused(&mut self, sent: &Sent, reason: &str, all: &mut Tally) {
        let Placement { key, turn, .. } = sent.placement;
        if sent.is_probe {
            // While the others refuse most requests, the probe was probably a bad request, too.
            let others = *all - self.last;
            let is_inconclusive = others.missed > others.accepted;
            self.monitor.probe_refused(is_inconclusive);
        }
        let is_sample = match key {
            Some(key) if !self.missed_keys.insert(key, false) => return,
            Some(_) => turn != Turn::Free,
            // No other member would have got this request, so it is no basis for a comparison.
            None if sent.placement.alternatives == 0 => return,
            None => turn == Turn::Due,
        };
        let comparison = self.missed(sent, all, false);
        comparison.note_refusal(is_sample);
        if let Some(evidence) = comparison.evidence(*all) {
            self.monitor.eject(format!("{evidence}: {reason}"));
        }
    }
}

impl Sent {
    /// When the replica may get its next request: after one for each other member, and a random number more. With a fixed distance, each
    /// bad request of a client that repeats a pattern could come to the same replica.
    fn next_turn(&self) -> u64 {
        let alternatives = usize::from(self.placement.alternatives);
        let more = Rng::from_seed(self.number).below(alternatives + 4);
        self.number + (alternatives + more) as u64
    }
}
