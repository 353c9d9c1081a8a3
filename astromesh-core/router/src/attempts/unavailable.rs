//! Why no node can run a request although some node has what it needs, or had it: clients then try again.

use crate::Router;
use astromesh_core::api::NodeServers;
use astromesh_mesh::is_asleep;
use maia::Instant;
use maia::view::{Member, Status};

/// Why the node of a sleeping machine runs nothing.
const ASLEEP: &str = "asleep";

impl Router {
    /// The other nodes that have a target, or had it by their last lists, each with the reason why it cannot run it now. `has` looks
    /// for the target in the record and the list of a node; nodes that were removed from the member list have no record. If the
    /// node has it, `has` returns what is wrong with it there, if anything is.
    pub fn unavailable_nodes(
        &self,
        has: impl Fn(Option<&Member>, &NodeServers) -> Option<Option<String>>,
    ) -> Vec<String> {
        let Some(mesh) = &self.context.mesh else {
            return Vec::new();
        };
        let (view, now, lists) = (mesh.view(), mesh.now(), self.inventory.others());
        let none = NodeServers::default();
        let members = view.members.iter().filter(|member| !member.is_local);
        let members = members.filter_map(|member| {
            let list = lists.get(member.id()).map_or(&none, |list| list);
            let trouble = has(Some(member), list)?;
            let reason = match is_asleep(member) {
                true => ASLEEP.to_owned(),
                false => absence(member, now).or(trouble)?,
            };
            Some(format!("{}: {reason}", member.name()))
        });
        let is_back = |name: &str| {
            let mut members = view.members.iter();
            members.any(|member| member.name().as_str() == name)
        };
        // The lists follow the view a little later.
        let gone = lists.lists().filter(|(id, ..)| view.member(id).is_none());
        let gone = gone
            .map(|(_, list, _)| list)
            .filter(|list| !is_back(&list.node));
        let removed = lists.removed().chain(gone);
        let removed = removed.filter(|list| has(None, list).is_some());
        let asleep = mesh.machines.asleep();
        let removed = removed.map(|list| {
            let is_asleep = asleep.iter().any(|(_, machine)| machine.name == list.node);
            let reason = if is_asleep {
                ASLEEP
            } else if is_back(&list.node) {
                "has not listed it again"
            } else {
                "no longer in the mesh"
            };
            format!("{}: {reason}", list.node)
        });
        let unknown = (!view.joined && !view.left)
            .then(|| "this node has not found the others yet".to_owned());
        members.chain(removed).chain(unknown).collect()
    }
}

/// Why a member gets no requests, whatever it has.
fn absence(member: &Member, now: Instant) -> Option<String> {
    match member.status {
        Status::Dead => Some(format!("dead for {}s", now.since(member.since).as_secs())),
        Status::Left => Some("left the mesh".to_owned()),
        _ if member.is_draining() => Some("draining".to_owned()),
        _ if member.is_unreachable => Some("unreachable".to_owned()),
        _ => None,
    }
}
