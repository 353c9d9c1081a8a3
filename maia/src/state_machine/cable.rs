//! Members on a direct cable.
//!
//! Two machines take link-local addresses on the cable between them. They may advertise others, which lead through a router, and
//! nowhere for a machine that has only the cable. So a node calls a member where it met it on a cable. If requests fail there, it calls
//! the member at its advertised address, and changes between the two until the member answers.

use crate::state_machine::membership_table::member::Verification;
use crate::state_machine::node::Node;
use crate::values::address::{Host, Url, is_cable_address};
use crate::values::id::NodeId;
use crate::values::message::Caller;
use crate::values::record::Record;

impl Node {
    /// Whether a peer may name `url` although it is link-local. The transport checks that there is a cable, and calls only members
    /// that have the key.
    pub(crate) fn permits_cable(&self, url: &Url) -> bool {
        self.config.requires_key
            && matches!(url.host(), Host::Ip(address) if is_cable_address(*address))
    }

    /// Notes where the owner of `record` can be called, if its request came over a cable.
    pub(crate) fn met_caller(&mut self, caller: &Caller, record: &Record) {
        let address = caller.address.filter(|_| caller.is_verified);
        if let Some(address) = address.filter(|address| is_cable_address(*address)) {
            let url = record.info.url.on_host(address.to_canonical());
            self.met_on_cable(&record.id, &url);
        }
    }

    /// Notes that a member was met at `url`, if that is on a cable and no other address of the member is known to work.
    pub(crate) fn met_on_cable(&mut self, id: &NodeId, url: &Url) {
        if !self.permits_cable(url) {
            return;
        }
        self.table.update(id, |member| {
            if member.verification != Verification::Verified && member.url() != url {
                member.set_found_at(url.clone());
            }
        });
    }
}
