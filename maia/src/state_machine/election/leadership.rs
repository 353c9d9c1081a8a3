//! Who leads, as this node sees it.

use super::{Election, LeaderCandidate};
use crate::values::id::NodeId;
use crate::values::record::Record;
use crate::values::time::Instant;
use crate::values::view::Member;
use std::sync::Arc;
use std::time::Duration;

/// How the members find their leader. All of them must do it in the same way, so it depends on what each one publishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// A member has no field `election`, because it is a 0.40 node or its record is full. It supports only the leader that its own rule
    /// names, so this node applies the rule to the same candidates and claims.
    Mixed,
    /// The leader is the member that the rule names.
    ByRule,
    /// All members have `expected_nodes`, and the leader is the member that has their votes: see `succession.rs`.
    ByVotes,
}

/// The rule, and its last result.
#[derive(Debug)]
pub(crate) struct Leadership {
    rule: Box<dyn Election>,
    /// The mode at the last election.
    pub(crate) mode: Mode,
    leader: Option<NodeId>,
    /// The leader before the present one.
    predecessor: Option<NodeId>,
    since: Instant,
    /// When this node woke up from a long sleep. `None` once a member has answered since.
    asleep_since: Option<Instant>,
}

impl Leadership {
    pub(crate) fn new(rule: Box<dyn Election>, now: Instant) -> Self {
        Self {
            rule,
            mode: Mode::ByRule,
            leader: None,
            predecessor: None,
            since: now,
            asleep_since: None,
        }
    }

    pub(crate) fn leader(&self) -> Option<&NodeId> {
        self.leader.as_ref()
    }

    pub(crate) fn predecessor(&self) -> Option<&NodeId> {
        self.predecessor.as_ref()
    }

    pub(crate) fn since(&self) -> Instant {
        self.since
    }

    /// The priority that the rule gives the owner of `record`.
    pub(crate) fn priority(&self, record: &Arc<Record>) -> u64 {
        self.rule.priority(&Member::with_record(Arc::clone(record)))
    }

    /// Applies the rule.
    pub(crate) fn elect<'a>(
        &self,
        candidates: &mut dyn Iterator<Item = LeaderCandidate<'a>>,
    ) -> Option<NodeId> {
        self.rule.leader(candidates).cloned()
    }

    /// Returns the last leader, and how long it has led, if `leader` is another one.
    pub(crate) fn replace(
        &mut self,
        leader: Option<&NodeId>,
        now: Instant,
    ) -> Option<(Option<NodeId>, Duration)> {
        if leader == self.leader.as_ref() {
            return None;
        }
        let before = std::mem::replace(&mut self.leader, leader.cloned());
        self.predecessor.clone_from(&before);
        let lasted = now.since(std::mem::replace(&mut self.since, now));
        Some((before, lasted))
    }

    /// This node has slept for long: the members may have another leader.
    pub(crate) fn has_slept(&mut self, now: Instant) {
        self.asleep_since = Some(now);
    }

    pub(crate) fn asleep_since(&self) -> Option<Instant> {
        self.asleep_since
    }

    /// Ends the time after a sleep. Returns whether there was one.
    pub(crate) fn wake_up(&mut self) -> bool {
        self.asleep_since.take().is_some()
    }
}
