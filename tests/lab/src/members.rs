//! What several daemons report about each other.

use crate::{DaemonProcess, PATIENCE, within};
use astromesh_core::api::{MemberStatus, MeshStatus};
use std::time::Duration;

/// Whether each node responds and sees as many members as there are `nodes`, all of them alive.
pub async fn all_alive(nodes: &[DaemonProcess]) -> bool {
    for node in nodes {
        let Some(mesh) = node.try_mesh().await else {
            return false;
        };
        let is_alive = |member: &MemberStatus| member.status.as_str() == "alive";
        if mesh.members.len() != nodes.len() || !mesh.members.iter().all(is_alive) {
            return false;
        }
    }
    true
}

/// Waits until all nodes see each other alive, and returns how long that took.
pub async fn wait_for_members(nodes: &[DaemonProcess]) -> Duration {
    within(PATIENCE, "all nodes see each other alive", async || {
        all_alive(nodes).await
    })
    .await
}

/// The id of the leader, if all nodes respond and agree on it.
pub async fn one_leader(nodes: &[DaemonProcess]) -> Option<String> {
    let mut agreed = None;
    for node in nodes {
        let leader = node.try_mesh().await?.leader?.node_id;
        if agreed.get_or_insert_with(|| leader.clone()) != &leader {
            return None;
        }
    }
    agreed
}

/// Whether all nodes see each other alive and agree on a leader.
pub async fn is_one_mesh(nodes: &[DaemonProcess]) -> bool {
    all_alive(nodes).await && one_leader(nodes).await.is_some()
}

/// Waits until all nodes name the member with the greatest id as leader, and returns this id.
pub async fn final_leader(nodes: &[DaemonProcess], limit: Duration) -> String {
    let greatest = nodes.iter().map(|node| &node.id).max();
    within(limit, "the greatest id is the leader", async || {
        one_leader(nodes).await.as_ref() == greatest
    })
    .await;
    greatest.expect("a mesh has nodes").clone()
}

/// The member with that id.
pub fn member<'a>(mesh: &'a MeshStatus, id: &str) -> Option<&'a MemberStatus> {
    mesh.members.iter().find(|member| member.node_id == id)
}
