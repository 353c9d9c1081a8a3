//! Checks the guarantees that concern several nodes at once: one leader, rising terms, and no ghost members. `liveness.rs` checks
//! that there is a leader at all.
//!
//! Each check has the assumptions that the documentation names, and is skipped while they do not hold.

use super::world::{Machine, World};
use crate::state_machine::membership_table::member::MemberState;
use crate::state_machine::node::Node;
use crate::values::id::NodeId;

impl World {
    /// Checks the guarantees after an input of the process on this machine.
    pub(super) fn check_guarantees(&mut self, place: usize) {
        if self.watch.is_none() {
            return;
        }
        self.note_faults(place);
        self.check_liveness(place);
        let Some(node) = self.machines[place].node() else {
            return;
        };
        let (id, term) = (node.parts().local.process(), self.acting_term(place));
        let new_term = term.filter(|term| self.history.last_terms.get(&id) != Some(term));
        let violations = [
            self.ghost(node),
            term.and_then(|_| self.second_leader(place, node)),
            new_term.and_then(|term| self.fallen_term(node, term)),
        ];
        let history = &mut self.history;
        history.terms.extend(new_term);
        history
            .last_terms
            .extend(new_term.map(|term| (id.clone(), term)));
        let (seen, highest) = (
            history.seen.entry(id.clone()).or_default(),
            node.parts().highest_term.get(),
        );
        if seen.last().is_none_or(|(_, last)| *last < highest) {
            seen.push((self.now, highest));
        }
        if node.parts().local.has_left() {
            history.away.insert(id.clone(), self.now);
        }
        let id = id.node;
        for violation in violations.into_iter().flatten() {
            self.violated(format!("{:?}: {id} {violation}", self.now));
        }
    }

    /// The term with which the node on this machine may act now.
    pub(super) fn acting_term(&self, place: usize) -> Option<u64> {
        let lease = self.machines[place].node()?.parts().campaign.lease?;
        let is_valid = lease.is_valid_at(self.local(place), self.wall(place));
        is_valid.then(|| lease.term())
    }

    fn note_faults(&mut self, place: usize) {
        let processes = self.machines.iter().filter_map(|it| it.process.as_ref());
        let mut members = processes.filter(|process| process.has_key());
        let is_forged = members.any(|process| process.lies() || process.as_node().is_none())
            || self.network.damage > 0.0 && self.can_forge();
        let is_held_up = |machine: &Machine| {
            machine.process.is_some() && (machine.held_back.is_some() || machine.starved.is_some())
        };
        self.history.may_be_forged |= is_forged;
        // The members reach only one of two processes with the same id.
        let id = self.machines[place].last_id.as_ref();
        let is_duplicate = id.is_some_and(|id| self.processes_with(id) > 1);
        if is_forged
            || is_duplicate
            || !self.deny_lists.are_empty()
            || self.network.has_faults()
            || self.machines.iter().any(is_held_up)
        {
            self.history.last_fault = Some(self.now);
        }
    }

    /// No node lists a member for longer than `dead_timeout` and `failure_timeout` after its end. A fault can hold its last
    /// heartbeat back, so this time begins `failure_timeout` after the last fault at the earliest.
    fn ghost(&self, node: &Node) -> Option<String> {
        let (history, config) = (&self.history, &self.config);
        let limit = config.dead_timeout + config.failure_timeout.max(7 * config.gossip_interval);
        let last_fault = history
            .last_fault
            .max(history.away.get(&node.parts().local.process()).copied());
        let is_recent = |at| self.now.since(at + config.failure_timeout) <= limit;
        if node.parts().local.has_left() || last_fault.is_some_and(is_recent) {
            return None;
        }
        node.parts()
            .table
            .present()
            .map(MemberState::id)
            .find_map(|id| {
                let time = self.now.since(*history.ended.get(id)?);
                (time > limit).then(|| format!("still lists {id}, {time:?} after its end"))
            })
    }

    /// With `expected_nodes`, no other node may act while `node` may.
    fn second_leader(&self, place: usize, node: &Node) -> Option<String> {
        self.expected_nodes(node)?;
        let mut others = (0..self.machines.len()).filter(|other| *other != place);
        let other = others.find(|other| self.acting_term(*other).is_some())?;
        Some(format!("leads while {} leads", self.machines[other].name))
    }

    /// A new term is greater than each one that a running member has seen. During faults, that holds for the terms of the
    /// leader itself, and for those that a member of each majority has seen.
    fn fallen_term(&self, node: &Node, term: u64) -> Option<String> {
        let history = &self.history;
        let knows_more = |other: &&Node| {
            !other.parts().local.has_left()
                && history.known_term(&other.parts().local.process(), self.now) >= Some(term)
        };
        let witnesses: Vec<&NodeId> = self.nodes().filter(knows_more).map(Node::id).collect();
        let is_calm = history
            .last_fault
            .is_none_or(|at| self.now.since(at) > self.config.dead_timeout);
        let is_known = |id: &&NodeId| is_calm && node.is_confirmed(id);
        let is_in_each_majority = |expected: usize| witnesses.len() >= expected - expected / 2;
        let has_fallen = knows_more(&node)
            || witnesses.iter().any(is_known)
            || self.expected_nodes(node).is_some_and(is_in_each_majority);
        (has_fallen && !history.may_be_forged)
            .then(|| format!("leads with the term {term}, but {witnesses:?} have seen one as high"))
    }

    /// The setting of `node`, if it has one that is true, and no message was forged.
    fn expected_nodes(&self, node: &Node) -> Option<usize> {
        let holds = |expected: &usize| self.nodes().count() <= *expected;
        let expected = node.parts().config.expected_nodes.filter(holds);
        expected.filter(|_| !self.history.may_be_forged)
    }

    fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.machines.iter().filter_map(Machine::node)
    }
}
