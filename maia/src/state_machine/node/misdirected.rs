//! Nodes of another mesh: their calls are rejected, and their answers are not used.
//!
//! Two meshes can meet if an address is used again: lost members are contacted for a day, and another node may have
//! their address by then. Meshes with different names reject each other. If the names are the same, the recipient that
//! each request names keeps the meshes apart: another node rejects the request, and becomes a member only if this node
//! has a reason to expect it at that address.

use crate::state_machine::node::Node;
use crate::values::address::Url;
use crate::values::event::Event;
use crate::values::id::{MeshNames, Name};
use crate::values::message::{Caller, MemberUpdate, MeshRejection, MeshRequest};

impl Node {
    /// Rejects a request between nodes that comes from another mesh, or is meant for another node. Requests of
    /// operators are accepted from any mesh.
    pub(crate) fn check_recipient(
        &mut self,
        caller: &Caller,
        request: &MeshRequest,
    ) -> Result<(), MeshRejection> {
        let is_between_nodes = request.is_between_nodes();
        if is_between_nodes && !self.config.mesh.share_a_name(&caller.mesh) {
            let address = caller.address.map(|address| address.to_string());
            self.report_other_mesh(&caller.mesh, address.unwrap_or_default());
            let (own, callers) = (self.config.mesh.clone(), caller.mesh.clone());
            return Err(MeshRejection::OtherMesh { own, callers });
        }
        match &caller.recipient {
            Some(id) if is_between_nodes && id != self.local.id() => {
                Err(MeshRejection::OtherNode(self.own_entry()))
            }
            _ => Ok(()),
        }
    }

    /// Whether a node that answers at the address of another one belongs to this mesh: it is a member already, has
    /// called this node itself, is a seed or a former member, or is a restarted member.
    pub(crate) fn is_expected_at(&self, to: &Url, entry: &MemberUpdate) -> bool {
        let record = &entry.record;
        let held = self.table.at(to);
        let is_restarted = held.is_some_and(|held| held.info().name == record.info.name)
            || self.tombstones.is_successor(record);
        self.is_confirmed(&record.id)
            || self.claims.contain(to)
            || self.join.is_seed(to)
            || self.join.former.expects(to, &record.info.name)
            || is_restarted && !self.may_be_of_other_deployment(to, &record.info.name)
    }

    /// Whether a node with this name at `to` may belong to another deployment of the same program. A name that replicas share
    /// identifies nobody, and neither a key nor a name of the mesh keeps the deployments apart.
    ///
    /// Seeds and former members need no such check: the program has named their addresses, and may have no other way to its mesh.
    fn may_be_of_other_deployment(&self, to: &Url, name: &Name) -> bool {
        if self.config.requires_key || !self.config.mesh.share_a_name(&MeshNames::default()) {
            return false;
        }
        let mut others = self.table.iter().filter(|member| member.url() != to);
        self.local.record.info.name == *name || others.any(|member| member.info().name == *name)
    }

    /// Reports another mesh, at most once an hour.
    pub(crate) fn report_other_mesh(&mut self, other: &MeshNames, address: String) {
        if !self.other_meshes.is_news(other, self.now) {
            return;
        }
        let (own, other) = (self.config.mesh.clone(), other.clone());
        self.report(Event::OtherMesh {
            own,
            other,
            address,
        });
    }
}
