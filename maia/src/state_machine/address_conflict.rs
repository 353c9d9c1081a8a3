//! Two ids at one address: a node was restarted with a new id, or two nodes advertise the same address.
//!
//! The node that answers at the address is the member, and replaces the other one.

pub(crate) mod claims;

use crate::state_machine::node::Node;
use crate::values::address::Url;
use crate::values::event::{Event, Reason};
use crate::values::id::NodeId;
use crate::values::message::Status;
use crate::values::record::Record;

impl Node {
    /// Whether the owner of `record` may have its address. If another member has it, that member is replaced at once
    /// unless it is alive. If it is alive, the address is probed, at most once a round, and the node that answers is
    /// the member.
    pub(crate) fn may_take_address(&mut self, record: &Record) -> bool {
        let url = &record.info.url;
        let Some(holder) = self.table.at(url).filter(|m| *m.id() != record.id) else {
            return true;
        };
        let (holder, is_alive) = (holder.id().clone(), holder.status == Status::Alive);
        if !is_alive {
            self.replace(&holder, &record.id, url);
            return true;
        }
        let interval = self.config.gossip_interval;
        let is_recent = self.claims.was_probed_within(interval, url, self.now);
        if !is_recent && self.probe(&holder) {
            self.claims.note(url, None, self.now);
        }
        false
    }

    /// Notes that `id` has answered at `url`, and replaces any other member there.
    pub(crate) fn settle_address(&mut self, url: &Url, id: &NodeId) {
        let other = self.table.at(url).filter(|member| member.id() != id);
        if let Some(other) = other.map(|member| member.id().clone()) {
            self.replace(&other, id, url);
        }
    }

    fn replace(&mut self, id: &NodeId, by: &NodeId, url: &Url) {
        let Some(member) = self.table.remove(id) else {
            return;
        };
        self.publication.changed();
        if !member.is_confirmed() {
            return;
        }
        let has_left = member.has_left();
        let limits = &self.config.limits;
        self.tombstones
            .add(member.record(), url.clone(), has_left, self.now, limits);
        let replaced_before = self.claims.note(url, Some(id.clone()), self.now);
        self.report(if replaced_before.as_ref() == Some(by) {
            Event::AddressConflict {
                url: url.clone(),
                one: id.clone(),
                other: by.clone(),
            }
        } else {
            let known = self.detector.time(self.now).since(member.first_heard);
            Event::Replaced {
                member: member.event(known, Reason::Replaced),
                by: by.clone(),
            }
        });
        let removed = member.event(self.now.since(member.since), Reason::Replaced);
        self.report(Event::Forgotten(removed));
    }
}
