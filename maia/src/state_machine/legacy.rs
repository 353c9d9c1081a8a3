//! Support for nodes of version 0.40, which know only the JSON messages.
//!
//! A 0.40 node does not name itself in its answers, counts no rounds, and relays records for ever. It takes a request
//! with the sender's record as a heartbeat, and may advertise `0.0.0.0` as its address.
//!
//! It also compares heartbeats with its own clock, and adopts the status and the leader that other nodes report. So its
//! answer verifies only itself, and the status that it reports for others is ignored.

use crate::state_machine::gossip;
use crate::state_machine::gossip::next_after;
use crate::state_machine::membership_table::member::Verification;
use crate::state_machine::node::Node;
use crate::state_machine::node::pending::{PendingRequest, Purpose};
use crate::values::address::Url;
use crate::values::id::NodeId;
use crate::values::message::{LeaveTarget, MemberUpdate, MeshRequest};
use std::net::IpAddr;

impl Node {
    /// Sends this node's record to some 0.40 nodes, as a heartbeat.
    pub(crate) fn send_legacy_heartbeats(&mut self) {
        let interval = self.config.heartbeat_interval;
        self.next_legacy_heartbeat = next_after(self.next_legacy_heartbeat, interval, self.now);
        let fanout = self.config.gossip_fanout;
        let is_legacy = |member: &crate::state_machine::membership_table::member::MemberState| {
            !member.is_current()
        };
        for (_, url) in gossip::peers(&self.table, fanout, &mut self.rng, is_legacy) {
            self.announce(url);
        }
    }

    /// The request that a 0.40 node answers with its own record. Its answer to a heartbeat is empty.
    pub(crate) fn legacy_probe(&self) -> MeshRequest {
        MeshRequest::Gossip(vec![self.own_entry()].into())
    }

    /// Tells a 0.40 node that this node leaves. The record follows in a second request; in it, the status of a node
    /// that left is `dead`. Without that record, the gossip of the 0.40 node would bring this node back.
    pub(crate) fn send_legacy_leave(&mut self, url: Url) {
        let request = MeshRequest::Leave(LeaveTarget::Id(self.local.id().clone()));
        self.send(url, request, Purpose::LegacyLeave);
    }

    /// Finds the 0.40 node that sent these entries as its answer. It is the node with the URL that was called. If there
    /// are several, it is the one with the latest heartbeat, because a 0.40 node refreshes only its own and never
    /// removes its predecessors. If there is none, it is a node without an address: the one that the request was meant
    /// for, or the only one.
    pub(crate) fn legacy_responder(
        &self,
        request: &PendingRequest,
        entries: &[MemberUpdate],
    ) -> Option<NodeId> {
        let names_itself = |entry: &&MemberUpdate| {
            let member = self.table.get(&entry.record.id);
            member.is_some_and(|member| member.names_itself == Some(true))
        };
        let is_called = |entry: &&MemberUpdate| entry.record.info.url == request.to;
        let has_no_address = |entry: &&MemberUpdate| {
            let url = &entry.record.info.url;
            url.is_unspecified() && url.port() == request.to.port()
        };
        let recipient = match &request.purpose {
            Purpose::Probe(Some(id)) => Some(id),
            _ => self.table.at(&request.to).map(|member| member.id()),
        };
        let mut found: Vec<_> = entries.iter().filter(is_called).collect();
        found.retain(|entry| !names_itself(entry));
        if found.is_empty() {
            found = entries.iter().filter(has_no_address).collect();
            if found.len() > 1 {
                found.retain(|entry| Some(&entry.record.id) == recipient);
            }
        }
        let found = found.into_iter();
        let responder = found.max_by_key(|entry| entry.record.version.heartbeat);
        responder.map(|entry| entry.record.id.clone())
    }

    /// An answer of a 0.40 node proves that it is alive, even if the heartbeat in it is old.
    pub(crate) fn heard_legacy(&mut self, id: &NodeId) {
        let detector_time = self.detector.time(self.now);
        self.table.update(id, |member| member.heard(detector_time));
        self.mark_alive(id);
    }

    /// Stores the address at which a node that advertises none has answered.
    pub(crate) fn found_legacy(&mut self, url: &Url, entry: &MemberUpdate) {
        let id = &entry.record.id;
        self.settle_address(url, id);
        if self.table.get(id).is_none() && !self.tombstones.block(&entry.record, self.now) {
            self.enter(&entry.record, Verification::Unverified, true);
        }
        self.table
            .update(id, |member| member.set_found_at(url.clone()));
    }

    /// Probes a caller that advertises no address, at the address from which its request came.
    pub(crate) fn probe_legacy_caller(&mut self, entry: &MemberUpdate, address: IpAddr) {
        let id = &entry.record.id;
        let url = entry.record.info.url.on_host(address.to_canonical());
        let may_call = url.may_be_called_from(&self.local.record.info.url);
        if id == self.local.id() || !may_call || self.table.at(&url).is_some() {
            return;
        }
        if self.table.get(id).is_none() && !self.tombstones.block(&entry.record, self.now) {
            self.enter(&entry.record, Verification::Unverified, false);
        }
        self.table.update(id, |member| {
            if !member.is_confirmed() {
                member.set_found_at(url.clone());
            }
        });
        self.probe_at(
            url,
            Some(id),
            crate::state_machine::failure_detector::probe::MAX_PROBES,
        );
    }
}
