//! Applies the election rule to the members that this node sees, unless it has just slept.

use super::leadership::Mode;
use super::succession_state::Succession;
use crate::state_machine::node::{Input, Node};
use crate::values::candidacy::majority;
use crate::values::event::Event;
use crate::values::id::NodeId;
use std::time::Duration;

impl Node {
    /// Holds an election if something has happened that may change the leader. Each gossip round holds one in any case.
    pub(crate) fn elect_leader_if_due(&mut self) {
        if self.table.election_due || self.leadership.leader().is_some() != self.may_name_leader() {
            self.elect_leader();
        }
    }

    /// Applies the rule, and names the leader.
    pub(crate) fn elect_leader(&mut self) {
        self.table.election_due = false;
        self.leadership.mode = self.mode();
        let leader = if self.leadership.mode == Mode::ByVotes {
            self.elect_by_votes()
        } else {
            self.succession = Succession::default();
            self.elect_by_rule()
        };
        self.join.has_named_leader |= leader.is_some();
        let replaced = self.leadership.replace(leader.as_ref(), self.now);
        if let Some((before, lasted)) = replaced {
            self.publication.changed();
            self.report(Event::LeaderChanged {
                leader,
                before,
                lasted,
            });
        }
    }

    fn mode(&self) -> Mode {
        let members = self.table.present().map(|member| member.stated());
        let mut mode = Mode::ByVotes;
        for record in members.chain([&self.local.record]) {
            match record.candidacy() {
                None => return Mode::Mixed,
                Some(candidacy) if candidacy.quorum().is_none() => mode = Mode::ByRule,
                Some(_) => {}
            }
        }
        mode
    }

    /// Returns the member that the rule names, and claims leadership if that is this node.
    fn elect_by_rule(&mut self) -> Option<NodeId> {
        let leader = self.may_name_leader().then(|| self.elected()).flatten();
        let is_local = leader.as_ref() == Some(self.local.id());
        let is_young = self.now.since(self.started) < self.config.stable_after;
        self.publication
            .changed_if(self.local.claim_leadership(is_local, is_young));
        // The withdrawn claim returns the votes, so that the next leader need not wait until they expire.
        let had_votes = !is_local && self.end_campaign();
        if had_votes && !self.local.has_left() {
            self.notify_members();
        }
        leader
    }

    /// Whether this node knows enough to name a leader.
    pub(super) fn may_name_leader(&self) -> bool {
        let has_settled =
            self.join.has_joined() || self.now.since(self.started) >= self.config.stable_after;
        let alive = || 1 + self.alive_members().count();
        let expected = self.config.expected_nodes;
        has_settled
            && !self.local.has_left()
            && !self.rejections.is_unanimous
            && self.leadership.asleep_since().is_none()
            && expected.is_none_or(|expected| alive() >= majority(expected))
    }

    /// The result of the rule. A node without seeds claims to lead as it starts, so the claim of a young node counts only if no
    /// older one leads.
    fn elected(&self) -> Option<NodeId> {
        let candidates = self.candidates();
        let mut records = candidates.iter().map(|candidate| candidate.record);
        let young_claims_yield = self.leadership.mode != Mode::Mixed
            && records.any(|record| record.claims_leadership() && !record.is_young());
        let mut candidates = candidates.iter().map(|candidate| {
            let record = candidate.record;
            let yields = young_claims_yield && record.is_young();
            candidate.for_rule(record.claims_leadership() && !yields)
        });
        self.leadership.elect(&mut candidates)
    }

    /// After a long sleep the members may have another leader. A request that comes before the overdue tick must not be
    /// answered with the old one.
    pub(crate) fn notice_sleep(&mut self, input: &Input) {
        let overslept = self.now.since(self.deadline());
        let is_tick = matches!(input, Input::Tick { .. });
        if !is_tick && self.leadership.asleep_since().is_none() && overslept > self.long_sleep() {
            self.leadership.has_slept(self.now);
            self.elect_leader();
        }
    }

    /// The longest sleep, or jump of the clock, after which no member suspects this node yet: its last round was up to one interval
    /// before. A lease of votes expires by its own time.
    fn long_sleep(&self) -> Duration {
        self.config
            .failure_timeout
            .saturating_sub(self.config.gossip_interval)
    }

    /// After a long sleep this node names no leader until a member has answered, or all are dead. Its member list is
    /// outdated, and its network may come back late.
    pub(crate) fn note_sleep(&mut self, overslept: Duration) {
        if overslept > self.long_sleep() && !self.local.has_left() {
            self.leadership.has_slept(self.now);
            self.gossip();
            self.elect_leader();
        } else if self.has_nobody_to_ask() {
            self.woke_up();
        }
    }

    /// Whether no member is left that could answer after a sleep.
    fn has_nobody_to_ask(&self) -> bool {
        let since = self.leadership.asleep_since();
        since.is_some_and(|since| self.now.since(since) > self.config.exchange_timeout)
            && self.table.present().next().is_none()
    }

    /// Ends the time after a sleep in which this node names no leader.
    pub(crate) fn woke_up(&mut self) {
        self.publication.changed_if(self.leadership.wake_up());
    }
}
