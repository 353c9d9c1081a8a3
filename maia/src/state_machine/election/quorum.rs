//! Compares `expected_nodes` with the mesh, and reports where they disagree.

use crate::state_machine::membership_table::member::MemberState;
use crate::state_machine::node::Node;
use crate::values::candidacy::majority;
use crate::values::event::Event;
use crate::values::message::Status;
use crate::values::quorum_problem::QuorumProblem;
use std::mem::discriminant;
use std::sync::Arc;

/// The gossip rounds for which a problem must last before it is reported. Most of those during a start end sooner.
const LASTING_ROUNDS: u32 = 3;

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

    /// Members without the field `election` do not publish their setting.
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

    pub(crate) fn alive_members(&self) -> impl Iterator<Item = &MemberState> {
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
