//! Access to the state of a node for tests, benchmarks and the simulator.

use super::election::campaign::Campaign;
use super::election::leadership::Leadership;
use super::election::term::HighestTerm;
use super::election::voter::Voter;
use super::failure_detector::DetectorState;
use super::join::progress::Join;
use super::local_member::LocalMember;
use super::membership_table::MembershipTable;
use super::merge::rejection::Rejections;
use super::node::Node;
use super::node::pending::Pending;
use crate::values::config::Config;
use crate::values::id::NodeId;
use crate::values::view::Counters;
use std::time::Duration;

/// The parts of a node that the simulator reads to check its invariants.
pub(crate) struct NodeParts<'a> {
    pub(crate) config: &'a Config,
    pub(crate) local: &'a LocalMember,
    pub(crate) table: &'a MembershipTable,
    pub(crate) detector: &'a DetectorState,
    pub(crate) pending: &'a Pending,
    pub(crate) join: &'a Join,
    pub(crate) leadership: &'a Leadership,
    pub(crate) campaign: &'a Campaign,
    pub(crate) voter: &'a Voter,
    pub(crate) highest_term: &'a HighestTerm,
    pub(crate) rejections: &'a Rejections,
}

impl Node {
    pub(crate) fn parts(&self) -> NodeParts<'_> {
        NodeParts {
            config: &self.config,
            local: &self.local,
            table: &self.table,
            detector: &self.detector,
            pending: &self.pending,
            join: &self.join,
            leadership: &self.leadership,
            campaign: &self.campaign,
            voter: &self.voter,
            highest_term: &self.highest_term,
            rejections: &self.rejections,
        }
    }

    /// Removes the field `election` from the record.
    pub(crate) fn hide_candidacy(&mut self) {
        self.local.hide_candidacy();
    }

    /// The leader that this node recognizes. Advisory: in a partition each side has its own.
    pub fn leader(&self) -> Option<&NodeId> {
        self.leadership.leader()
    }

    /// How much of its own sleep this node subtracted from the silence of others.
    pub fn slept(&self) -> Duration {
        self.detector.slept()
    }

    /// The number of entries in the membership table: all other nodes, including unverified and dead ones.
    pub fn rows(&self) -> usize {
        self.table.len()
    }

    /// The number of members that are part of the mesh, without this node: confirmed, and alive or suspect.
    pub fn present(&self) -> usize {
        self.table.present().count()
    }

    /// The number of tombstones.
    pub fn remembered(&self) -> usize {
        self.tombstones.entries.len()
    }

    /// What was rejected so far.
    pub fn counters(&self) -> Counters {
        self.counters
    }
}
