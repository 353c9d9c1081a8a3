//! The roll call, which lets a new process vote without abstaining first.
//!
//! A new process abstains because a candidate may still count the vote of the process that it replaces. One machine would then
//! vote twice. A roll call shows that no candidate does:
//!
//! 1. The candidate lists exactly `expected_nodes` processes, and each of them answers a later request. So all of them ran when the
//!    roll call began, and no other process did.
//! 2. Each answer is a promise, which a process gives only while it has no ballot. So no other candidate counts an earlier vote.
//! 3. The candidate drops its own earlier votes, and tells the listed processes that they may vote.
//!
//! No duration enters this argument, so it also holds while a rollout changes the lease. If a member is missing or sends no promise,
//! the roll call stays incomplete, and each new process abstains for its whole time.

use super::campaign::{Roll, RollCall};
use crate::state_machine::membership_table::member::MemberState;
use crate::state_machine::node::Node;
use crate::values::id::NodeId;
use crate::values::message::Promise;
use crate::values::time::Instant;

impl Node {
    /// The roll call that a request at `sent` belongs to. An `open` one goes on while the processes are the same, so that the
    /// promises need not all arrive in one round.
    pub(super) fn continue_roll_call(
        &self,
        open: Option<RollCall>,
        sent: Instant,
    ) -> Option<RollCall> {
        let roll = self.uncleared_roll()?;
        match open {
            Some(open) if open.roll == roll => Some(open),
            _ => Some(RollCall::new(roll, sent)),
        }
    }

    /// Whether this input has completed the list of processes. The roll call must then begin at once: with a surge, the replaced
    /// process may leave before the next renewal.
    pub(super) fn has_new_roll(&self) -> bool {
        // Each change of the members publishes a view, so most inputs need no list.
        if !self.publication.is_due() {
            return false;
        }
        let ballot = self.campaign.ballot.as_ref();
        let open = ballot.and_then(|ballot| ballot.roll_call.as_ref());
        let roll = self.uncleared_roll();
        roll.is_some_and(|roll| open.is_none_or(|open| open.roll != roll))
    }

    /// This process and those of the members, if they are all that can run, and have not answered a roll call together.
    fn uncleared_roll(&self) -> Option<Roll> {
        if !self.lists_all_expected_nodes() {
            return None;
        }
        let members = self.table.present().map(MemberState::stated);
        let mut roll = Roll::new();
        for record in members.chain([&self.local.record]) {
            // Without a number, an answer could come from a later process with the same id.
            roll.insert(record.id.clone(), record.process_number()?);
        }
        (roll != self.campaign.cleared).then_some(roll)
    }

    fn lists_all_expected_nodes(&self) -> bool {
        self.config.expected_nodes == Some(1 + self.table.present().count())
    }

    /// Counts the `promise` with which `voter` has answered the request of `sent`. After the last one, the listed processes may vote.
    pub(super) fn count_in_roll_call(&mut self, voter: &NodeId, promise: Promise, sent: Instant) {
        let Some(ballot) = &mut self.campaign.ballot else {
            return;
        };
        if let Some(call) = &mut ballot.roll_call {
            call.count(voter, promise, sent);
        }
        let Some(call) = ballot.roll_call.take_if(|call| call.is_complete()) else {
            return;
        };
        ballot.replace_votes(&call);
        self.campaign.cleared = call.roll;
        self.voter.end_abstention();
        // The next request tells the other processes.
        if let Some(next_request) = &mut self.campaign.next_request {
            *next_request = self.now;
        }
    }

    /// Ends the abstention if a candidate has `cleared` this very process. The request may be meant for an earlier one at its address.
    pub(super) fn accept_clearance(&mut self, cleared: u32) {
        if self.local.record.process_number() == Some(cleared) {
            self.voter.end_abstention();
        }
    }
}
