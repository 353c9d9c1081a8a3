//! The ways in which `expected_nodes` can disagree with the mesh.

use crate::values::candidacy::majority;
use crate::values::id::Name;
use std::fmt;

/// A disagreement between [`Config::expected_nodes`](crate::Config::expected_nodes) and the mesh. `Display` writes one line with the
/// cause and the remedy.
///
/// [`Event::QuorumProblem`](crate::Event::QuorumProblem) reports a problem when it has lasted for three gossip rounds, and
/// [`View::quorum_problems`](crate::View::quorum_problems) lists the present ones. All numbers include this node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "wire", derive(serde::Serialize))]
#[cfg_attr(feature = "wire", serde(tag = "kind", rename_all = "snake_case"))]
#[non_exhaustive]
pub enum QuorumProblem {
    /// More members run than expected, so each side of a partition may get a lease.
    TooManyMembers {
        /// The setting.
        expected: usize,
        /// The members that are alive.
        alive: usize,
    },
    /// A member has another setting than this node, so their majorities need not share a voter.
    OtherSetting {
        /// The setting of this node.
        expected: Option<usize>,
        /// One of the members that have another setting.
        member: Name,
        /// Its setting.
        other: Option<usize>,
    },
    /// Too few members are alive for a majority, so there is no leader.
    NoMajority {
        /// The setting.
        expected: usize,
        /// The members that are alive.
        alive: usize,
    },
    /// A majority is alive, but this node has no direct link to enough members. It cannot lead, but another member may.
    MajorityOutOfReach {
        /// The setting.
        expected: usize,
        /// The members that answer this node.
        reached: usize,
    },
    /// Fewer members are alive than expected, and a majority needs all of them. This does no harm until one more fails.
    NoSpareMember {
        /// The setting.
        expected: usize,
        /// The members that are alive.
        alive: usize,
    },
}

impl QuorumProblem {
    /// What this node has found, without the remedy.
    pub(crate) fn finding(&self) -> String {
        let setting = |value: &Option<usize>| value.map_or("not set".to_owned(), |n| n.to_string());
        match self {
            Self::TooManyMembers { expected, alive } => {
                format!("expected_nodes is {expected}, but {alive} members are alive")
            }
            Self::OtherSetting {
                expected,
                member,
                other,
            } => {
                let (expected, other) = (setting(expected), setting(other));
                format!("expected_nodes is {expected} on this node, but {other} on {member}")
            }
            Self::NoMajority { expected, alive } => format!(
                "expected_nodes is {expected}, so a leader needs {} alive members, but this node sees {alive}",
                majority(*expected)
            ),
            Self::MajorityOutOfReach { expected, reached } => format!(
                "expected_nodes is {expected}, so a leader needs {} votes, but this node can get only {reached}",
                majority(*expected)
            ),
            Self::NoSpareMember { expected, alive } => format!(
                "expected_nodes is {expected}, so a leader needs all {alive} members that are alive"
            ),
        }
    }

    fn remedy(&self) -> &'static str {
        match self {
            Self::TooManyMembers { .. } => {
                "a partition can give two leaders until you stop the additional members, or raise the number on all members"
            }
            Self::OtherSetting { .. } => {
                "a partition can give two leaders until all members have the same number"
            }
            Self::NoMajority { .. } => {
                "start or reconnect members, or lower the number if the mesh has shrunk for good"
            }
            Self::MajorityOutOfReach { .. } => {
                "the other members do not answer it in time, so check its links to them"
            }
            Self::NoSpareMember { .. } => "start another member, so that one may fail",
        }
    }
}

impl fmt::Display for QuorumProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.finding(), self.remedy())
    }
}
