//! The candidates that the election rule gets, and their order.

use super::LeaderCandidate;
use super::leadership::Mode;
use crate::state_machine::node::Node;
use crate::values::id::NodeId;
use crate::values::record::Record;
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

/// A member that may lead.
pub(super) struct Candidate<'a> {
    pub(super) record: &'a Arc<Record>,
    uptime: Duration,
}

impl<'a> Candidate<'a> {
    pub(super) fn id(&self) -> &'a NodeId {
        &self.record.id
    }

    /// The candidate as the rule sees it.
    pub(super) fn for_rule(&self, claims_leadership: bool) -> LeaderCandidate<'a> {
        LeaderCandidate {
            id: self.id(),
            claims_leadership,
            uptime: self.uptime,
        }
    }
}

impl Node {
    /// The members that may lead, by priority and then by id, the greatest first. If some can run the leader's task, only they may.
    pub(super) fn candidates(&self) -> Vec<Candidate<'_>> {
        let members = self.table.iter().rev();
        let members = members.filter(|member| member.leadership_claim().is_some());
        let members = members.map(|member| Candidate {
            record: member.stated(),
            uptime: member.uptime(),
        });
        let mut candidates: Vec<Candidate<'_>> = members.collect();
        if !self.local.is_draining() {
            let steady_since = self.started.max(self.succession.failed_at);
            let own = Candidate {
                record: &self.local.record,
                uptime: self.now.since(steady_since),
            };
            let place = candidates.partition_point(|other| other.id() > own.id());
            candidates.insert(place, own);
        }
        let has_task = |candidate: &Candidate<'_>| candidate.record.has_leader_task();
        if self.leadership.mode != Mode::Mixed && candidates.iter().any(has_task) {
            candidates.retain(has_task);
        }
        candidates.sort_by_cached_key(|it| Reverse(self.leadership.priority(it.record)));
        candidates
    }

    /// Whether this node is among the candidates.
    #[cfg(feature = "sim")]
    pub(crate) fn may_lead(&self) -> bool {
        let candidates = self.candidates();
        candidates.iter().any(|it| it.id() == self.local.id())
    }

    /// Whether the owner of `record` comes before this node in the order of the candidates.
    pub(super) fn is_outranked_by(&self, record: &Arc<Record>) -> bool {
        let own = &self.local.record;
        (self.leadership.priority(record), &record.id) > (self.leadership.priority(own), &own.id)
    }
}
