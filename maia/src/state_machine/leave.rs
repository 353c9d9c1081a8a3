//! Leaving the mesh, and rejoining it.
//!
//! A node that leaves writes this into its record and sends the record to some members. The others learn it by gossip.
//! The request to leave is answered when those members have answered. A node that rejoins begins a new incarnation.

use crate::state_machine::election::quorum_check::QuorumCheck;
use crate::state_machine::gossip;
use crate::state_machine::gossip::announcements::NOTIFIED_AT_ONCE;
use crate::state_machine::join::former::{FormerMember, MAX_FORMER};
use crate::state_machine::membership_table::member::MemberState;
use crate::state_machine::node::pending::{PendingRequest, Purpose};
use crate::state_machine::node::{Node, Output, RequestId};
use crate::values::address::Url;
use crate::values::event::Reason;
use crate::values::id::NodeId;
use crate::values::message::{MeshRequest, Reply, Status};
use crate::values::record::url_hash;

impl Node {
    pub(crate) fn leave(&mut self, call: RequestId) {
        if !self.local.has_left() {
            self.local.leave();
            self.left_at = self.now;
            self.end_campaign();
            self.quorum_check = QuorumCheck::default();
            self.elect_leader();
            self.publication.changed();
            for exchange in self.pending.clear() {
                self.outputs.push(Output::Abandon { exchange });
            }
            self.stop_probes();
            self.join.stop_introductions();
            for (id, url) in gossip::peers(&self.table, NOTIFIED_AT_ONCE, &mut self.rng, |_| true) {
                let member = self.table.get(&id);
                if member.is_none_or(MemberState::is_current) {
                    self.send_leave(url);
                } else {
                    self.send_legacy_leave(url);
                }
            }
        }
        self.leaving.push(call);
        self.finish_leaving();
    }

    fn send_leave(&mut self, url: Url) {
        let entry = self.own_entry();
        let request = MeshRequest::Heartbeat { entry, ask: None };
        self.send(url, request, Purpose::Leave);
    }

    /// Handles the end of a notification while this node leaves.
    pub(crate) fn continue_leaving(&mut self, request: &PendingRequest) {
        if request.purpose == Purpose::LegacyLeave {
            self.send_leave(request.to.clone());
        }
        self.finish_leaving();
    }

    /// Answers the requests to leave once all notifications have ended.
    fn finish_leaving(&mut self) {
        if self.pending.deadline().is_none() {
            for call in std::mem::take(&mut self.leaving) {
                self.reply(call, Reply::Leave);
            }
        }
    }

    /// Empties the member list of a node that has left, once the list is too old to be trusted. The node keeps the addresses.
    pub(crate) fn drop_outdated_members(&mut self) {
        if self.now.since(self.left_at) < self.config.failure_timeout {
            return;
        }
        self.join.former.add(self.present_as_former());
        let ids: Vec<NodeId> = self.table.iter().map(|m| m.id().clone()).collect();
        for id in ids {
            if self.is_confirmed(&id) {
                self.remove_member(&id, Reason::Outdated);
            } else {
                self.table.remove(&id);
            }
        }
    }

    /// The members of the mesh, as a node needs them to join again.
    pub(crate) fn present_as_former(&self) -> Vec<FormerMember> {
        let members = self.table.present().take(MAX_FORMER);
        let former = members.map(|member| {
            let (id, name) = (member.id().clone(), member.info().name.clone());
            FormerMember::new(id, name, member.url().clone())
        });
        former.collect()
    }

    /// Rejoins with a new incarnation, and calls the members that this node knew. A node that was restarted after it left does the
    /// latter too, unless it has another mesh now.
    pub(crate) fn rejoin(&mut self) -> Reply {
        if self.local.has_left() {
            self.drop_outdated_members();
            let own = url_hash(&self.local.record.info.url);
            self.withdraw_forgotten(|hash| hash == own);
            self.local.rejoin(self.now);
            // The timeouts of the members have gone on. Those that are silent by now are probed, as after a pause.
            self.repeat_probes(self.left_at);
            self.join.begin_again(self.now);
            (self.started, self.next_round) = (self.now, self.now);
            self.next_legacy_heartbeat = self.now + self.config.heartbeat_interval;
            self.publication.changed();
            self.notify_members();
        }
        if !self.has_a_mesh() && self.join.former.call_left_behind() {
            self.join.begin_again(self.now);
            self.publication.changed();
        }
        self.state()
    }

    /// Handles a connection that a member refused, or a request that its address rejected. The member has left if the
    /// rejection says so (`has_left`), or if another node has reported it.
    pub(crate) fn confirm_leave(&mut self, id: &NodeId, has_left: bool) {
        let Some(member) = self.table.get(id).filter(|m| m.status != Status::Left) else {
            return;
        };
        let claim = member.leave_claim.clone();
        if has_left || claim.is_some() {
            let record = claim.and_then(|claim| claim.0);
            self.mark_left(id, record.as_deref());
        }
    }
}
