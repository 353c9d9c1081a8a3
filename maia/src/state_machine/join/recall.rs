//! Joining through former members.
//!
//! A node that had members calls them when it starts or rejoins, so that it does not take itself for the whole mesh. They differ from
//! seeds in three ways. The request names the member, so that a stranger at its address is not drawn into this mesh. An address is
//! dropped when it no longer belongs to the mesh. And if none answers, a node without seeds starts a new mesh, as it does at its first
//! start.

use super::former::FormerMember;
use crate::state_machine::gossip;
use crate::state_machine::node::Node;
use crate::state_machine::node::pending::{PendingRequest, Purpose};
use crate::values::address::Url;
use crate::values::id::NodeId;
use crate::values::message::{Caller, MeshRequest, RequestError};

/// How often in a row a former member must say that it has left. It also says so in the last moment of a shutdown.
const REFUSALS: u8 = 3;

impl Node {
    /// Sets the members from before the start of this node. Call it before the first input.
    pub(crate) fn set_former_members(
        &mut self,
        called: Vec<FormerMember>,
        left_behind: Vec<FormerMember>,
    ) {
        self.join.former.set_left_behind(left_behind);
        if called.is_empty() {
            return;
        }
        self.join.former.add(called);
        self.join.former.remove(&self.local.record.info.url);
        self.join.begin_again(self.now);
        // The node has taken itself for a new mesh. Neither its claim nor its event has left it.
        self.elect_leader();
        self.outputs.clear();
    }

    /// Calls all former members, as part of an attempt to join.
    pub(crate) fn recall_members(&mut self) {
        self.join.former.remove(&self.local.record.info.url);
        let urls: Vec<Url> = self.join.former.urls().cloned().collect();
        for url in urls {
            self.recall(url, false);
        }
    }

    fn recall(&mut self, url: Url, is_repeated: bool) {
        let request = MeshRequest::Gossip(vec![self.own_entry()].into());
        let purpose = Purpose::Recall { is_repeated };
        self.send_within(self.join_timeout(), url, request, purpose);
    }

    /// Asks a former member for its members again, now that its new id is known.
    pub(crate) fn recall_restarted(&mut self, request: &PendingRequest) {
        if request.purpose == (Purpose::Recall { is_repeated: false }) && !self.local.has_left() {
            self.recall(request.to.clone(), true);
        }
    }

    /// Ends an attempt to join when all former members have answered or failed. One answer is not enough: that member may just have
    /// started too, and know nothing of the others.
    pub(crate) fn conclude_recall(&mut self) {
        if self.join.has_joined() || self.local.has_left() || self.pending.is_recalling() {
            return;
        }
        if let Some((url, id)) = self.join.former.answered() {
            let members = gossip::shown(&self.table, None);
            self.joined_through(&url, Some(&id), &members);
            self.continue_introductions();
        } else if self.join.is_its_only_seed() {
            self.join.complete();
            self.publication.changed();
        }
    }

    /// Drops the address of a former member if the `failure` of a request shows that the member is not there any more.
    pub(crate) fn former_member_failed(&mut self, url: &Url, failure: &RequestError) {
        let has_left = *failure == RequestError::Left;
        let is_gone = self.join.former.count_refusal(url, has_left) >= REFUSALS
            || matches!(
                failure,
                RequestError::OtherMesh(_) | RequestError::OtherNode(_)
            );
        if is_gone && self.join.former.contains(url) {
            self.forget_address(url);
        }
    }

    /// Whether a request comes from the mesh that this node has left for good, while it belongs to another one. A member that was off
    /// at that time still looks for this node at its address. A node that joins through this one is welcome: its seeds say so.
    pub(crate) fn is_from_former_mesh(&self, caller: &Caller, request: &MeshRequest) -> bool {
        let url = match request {
            MeshRequest::Join(_) => return false,
            MeshRequest::Gossip(list) if list.entries.len() == 1 => {
                Some(&list.entries[0].record.info.url)
            }
            _ => None,
        };
        let is_stranger = |id: &NodeId| {
            let former = self.join.former.left_behind(id, url);
            former.is_some_and(|url| !self.join.is_seed(url)) && !self.is_confirmed(id)
        };
        caller.id.as_ref().is_some_and(is_stranger)
            && caller.recipient.as_ref() != Some(self.id())
            && self.has_a_mesh()
    }

    /// Whether this node has members, or seeds that lead to some.
    pub(crate) fn has_a_mesh(&self) -> bool {
        self.join.has_other_seeds() || self.table.present().next().is_some()
    }
}
