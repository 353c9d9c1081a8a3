//! What the checks of the guarantees remember of a run.

use crate::values::id::NodeId;
use crate::values::process_id::ProcessId;
use crate::values::time::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// For how long a member must have known a term, so that it knew it when it last answered a candidate.
const KNOWN_FOR: Duration = Duration::from_secs(20);

/// The past of a run.
#[derive(Debug, Default)]
pub(super) struct History {
    /// When the last process with each id ended.
    pub(super) ended: BTreeMap<NodeId, Instant>,
    /// The last moment at which a fault delayed, lost or changed messages.
    pub(super) last_fault: Option<Instant>,
    /// Whether a message may have been forged. The guarantees about leaders do not hold after that.
    pub(super) may_be_forged: bool,
    /// The terms of all leases so far.
    pub(super) terms: BTreeSet<u64>,
    /// The last term of each leader.
    pub(super) last_terms: BTreeMap<ProcessId, u64>,
    /// The highest term that each running node has seen, each time that it rose.
    pub(super) seen: BTreeMap<ProcessId, Vec<(Instant, u64)>>,
    /// When each running node was last outside the mesh. Its timers begin again when it rejoins.
    pub(super) away: BTreeMap<ProcessId, Instant>,
    pub(super) liveness: Liveness,
}

impl History {
    pub(super) fn note_start(&mut self, id: &NodeId) {
        self.ended.remove(id);
    }

    pub(super) fn note_end(&mut self, id: &ProcessId) {
        self.seen.remove(id);
        self.away.remove(id);
        self.last_terms.remove(id);
    }

    /// The highest term of a lease that the process `id` must know at `now`.
    pub(super) fn known_term(&self, id: &ProcessId, now: Instant) -> Option<u64> {
        let mut seen = self.seen.get(id)?.iter().rev();
        let (_, highest) = seen.find(|(since, _)| now.since(*since) >= KNOWN_FOR)?;
        self.terms.range(..=highest).next_back().copied()
    }
}

/// What the check of liveness remembers.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    pub(super) next_check: Instant,
    /// The machines of a connected majority, and since when it has been connected while no node had a lease.
    pub(super) waiting: Option<(Vec<usize>, Instant)>,
    /// The longest lease that a node of this run has had in its settings.
    pub(super) longest_lease: Duration,
}
