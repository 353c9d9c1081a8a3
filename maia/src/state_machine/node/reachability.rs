//! Whether the members reach this node.
//!
//! Behind a firewall, or with a wrong address, all requests of a node succeed, and it lists all
//! members. The only sign of the fault is that no member calls it.

use super::incoming_calls::IncomingCalls;
use crate::state_machine::membership_table::member::MemberState;
use crate::state_machine::node::Node;
use crate::values::event::Event;
use crate::values::message::{Caller, MeshRequest};
use std::time::Duration;

/// The gossip rounds within which a member calls a node that is new to it.
const FIRST_CALL_ROUNDS: u32 = 2;
/// Members gossip with random peers, so fewer of their rounds can pass without a call by chance.
const SILENT_ROUNDS: u32 = 15;

impl Node {
    /// Notes a request, if it shows that other nodes reach this one.
    pub(super) fn note_call(&mut self, caller: &Caller, request: &MeshRequest) {
        let is_other_node = match &caller.id {
            Some(id) => id != self.id(),
            // A 0.40 node sends no id. The program of this node has no address either.
            None => caller.address.is_some(),
        };
        // A node may join through a seed address that is not the advertised one.
        let is_join = matches!(request, MeshRequest::Join(_));
        if !is_other_node || is_join || !request.is_between_nodes() {
            return;
        }
        let calls = &self.incoming_calls;
        self.publication
            .changed_if(calls.last.is_none() || calls.are_overdue);
        self.incoming_calls = IncomingCalls {
            last: Some(self.now),
            ..IncomingCalls::default()
        };
    }

    /// Reports once that the calls of the members are overdue. Each gossip round does this.
    pub(crate) fn check_reachability(&mut self) {
        if self.alive_members().next().is_none() {
            self.incoming_calls.are_overdue = false;
        } else if !self.incoming_calls.are_overdue
            && self.alive_members().any(|it| self.should_have_called(it))
        {
            self.incoming_calls.are_overdue = true;
            let url = self.local.record.info.url.clone();
            self.report(Event::Unreached { url });
        }
        self.incoming_calls.silence += self.config.gossip_interval;
    }

    fn should_have_called(&self, member: &MemberState) -> bool {
        let (calls, config) = (&self.incoming_calls, &self.config);
        let interval = self.slower_interval(member);
        let first_call = (FIRST_CALL_ROUNDS * interval).max(config.exchange_timeout);
        let limit = match calls.last {
            Some(_) => (SILENT_ROUNDS * interval).max(config.dead_timeout),
            None => first_call,
        };
        // A member that has failed, or that rejects this node, has another reason not to call.
        calls.silence >= limit
            && self.now.since(member.since) >= first_call
            && member.failures == 0
            && !member.rejects_this_node
    }

    /// The gossip interval of this node or of `member`. They differ while the settings change.
    fn slower_interval(&self, member: &MemberState) -> Duration {
        let (own, rounds) = (self.config.gossip_interval, member.stated().rounds());
        rounds.map_or(own, |rounds| rounds.interval().max(own))
    }
}
