//! Compares `expected_nodes` with the mesh, and reports where they disagree.

use super::candidacy::majority;
use crate::event::Event;
use crate::id::Name;
use crate::membership::member::MemberState;
use crate::message::Status;
use crate::node::Node;
use crate::time::Instant;
use std::fmt;
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;

/// The gossip rounds for which a problem must last before it is reported. Most of those during a start end sooner.
const LASTING_ROUNDS: u32 = 3;

/// A disagreement between [`Config::expected_nodes`](crate::Config::expected_nodes) and the mesh. `Display` writes one line with the
/// cause and the remedy.
///
/// [`Event::QuorumProblem`] reports a problem when it has lasted for three gossip rounds, and
/// [`View::quorum_problems`](crate::View::quorum_problems) lists the present ones. All numbers include this node.
#[derive(Clone, Debug, PartialEq, Eq)]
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

/// The problems that this node has found.
#[derive(Debug, Default)]
pub(crate) struct QuorumCheck {
    /// The kinds of problem at the last check, and since when each has lasted.
    found: Vec<(Discriminant<QuorumProblem>, Instant)>,
    /// The problems that have lasted for long enough. Views share the list.
    pub(crate) reported: Option<Arc<Vec<QuorumProblem>>>,
}

impl QuorumCheck {
    fn reported(&self) -> &[QuorumProblem] {
        self.reported.as_deref().map_or(&[], Vec::as_slice)
    }
}

impl Node {
    /// Reports the problems that have begun or ended. Each gossip round does this.
    pub(crate) fn check_quorum(&mut self) {
        let mut problems: Vec<QuorumProblem> = self.other_setting().into_iter().collect();
        problems.extend(self.wrong_number());
        let earlier = std::mem::take(&mut self.quorum_check.found);
        problems.retain(|problem| {
            let kind = discriminant(problem);
            let found = earlier.iter().find(|(other, _)| *other == kind);
            let since = found.map_or(self.now, |(_, since)| *since);
            self.quorum_check.found.push((kind, since));
            self.now.since(since) >= LASTING_ROUNDS * self.config.gossip_interval
        });
        let before = self.quorum_check.reported();
        let ended = of_other_kinds(before, &problems).map(Event::QuorumProblemEnded);
        let begun = of_other_kinds(&problems, before).map(Event::QuorumProblem);
        let events: Vec<Event> = ended.chain(begun).collect();
        events.into_iter().for_each(|event| self.report(event));
        self.quorum_check.reported = (!problems.is_empty()).then(|| Arc::new(problems));
    }

    /// Members of earlier releases do not publish their setting.
    fn other_setting(&self) -> Option<QuorumProblem> {
        let expected = self.config.expected_nodes;
        self.alive_members().find_map(|member| {
            let other = member.stated().candidacy()?.expected_nodes;
            (other != expected).then(|| QuorumProblem::OtherSetting {
                expected,
                member: member.info().name.clone(),
                other,
            })
        })
    }

    fn wrong_number(&self) -> Option<QuorumProblem> {
        let expected = self.config.expected_nodes?;
        let alive = 1 + self.alive_members().count();
        if alive > expected && self.run_together(expected) {
            Some(QuorumProblem::TooManyMembers { expected, alive })
        } else if alive < majority(expected) {
            Some(QuorumProblem::NoMajority { expected, alive })
        } else if let Some(reached) = self.reached_minority() {
            Some(QuorumProblem::MajorityOutOfReach { expected, reached })
        } else {
            (alive == majority(expected) && alive < expected)
                .then_some(QuorumProblem::NoSpareMember { expected, alive })
        }
    }

    /// Whether `count` other members have run at one time. A crashed member still counts as alive when its replacement joins, but its
    /// heartbeats have ended by then.
    fn run_together(&self, count: usize) -> bool {
        let is_reported = |it: &QuorumProblem| matches!(it, QuorumProblem::TooManyMembers { .. });
        let detector_time = self.detector.time(self.now);
        let margin = LASTING_ROUNDS * self.config.gossip_interval;
        let is_running = |member: &&MemberState| {
            member.uptime() >= margin && member.silent(detector_time) < margin
        };
        self.quorum_check.reported().iter().any(is_reported)
            || self.alive_members().filter(is_running).count() >= count
    }

    pub(super) fn alive_members(&self) -> impl Iterator<Item = &MemberState> {
        let members = self.table.present();
        members.filter(|member| member.status == Status::Alive)
    }
}

/// Those of `problems` whose kind is not among `others`.
fn of_other_kinds<'a>(
    problems: &'a [QuorumProblem],
    others: &'a [QuorumProblem],
) -> impl Iterator<Item = QuorumProblem> + 'a {
    let is_new = move |it: &&QuorumProblem| {
        let mut kinds = others.iter().map(discriminant);
        !kinds.any(|kind| kind == discriminant(*it))
    };
    problems.iter().filter(is_new).cloned()
}
