//! Spreads a list that all nodes must have, even if they were off when it changed. Each node publishes a hash of its list in its
//! metadata, and exchanges lists with a member that has another hash.

use astromesh_core::list_hash::ListHash;
use astromesh_mesh::Membership;
use maia::view::{Member, Status, View};
use maia::{Command, Metadata, NodeId};
use std::collections::BTreeSet;
use std::time::Duration;

/// How often a node looks for members with another hash.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);

/// How long people wait for other nodes. These write to their disks.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// Why a node that is off has not got a change yet.
pub(super) const NOT_IN_MESH: &str = "is not in the mesh";

/// The exchange of one list.
pub(super) struct Exchange {
    /// The key of the hash in the metadata.
    key: &'static str,
    published: String,
    /// The members that have answered, each with the hash that it had then.
    asked: BTreeSet<(NodeId, String)>,
}

impl Exchange {
    pub(super) fn new(key: &'static str) -> Self {
        Self {
            key,
            published: String::new(),
            asked: BTreeSet::new(),
        }
    }

    /// Tells the members the hash of this node's list.
    pub(super) fn publish(&mut self, mesh: &Membership, own: &str) {
        if own != self.published
            && let Ok(metadata) = Metadata::new([(self.key, own)])
        {
            mesh.node.tell(Command::UpdateMetadata(metadata));
            own.clone_into(&mut self.published);
        }
    }

    /// Publishes the hash `own`, and calls `exchange` for the members with another one, until that says that one has answered.
    pub(super) async fn round<F: Future<Output = bool>>(
        &mut self,
        mesh: &Membership,
        own: &ListHash,
        exchange: impl Fn(NodeId) -> F,
    ) {
        self.publish(mesh, own.current());
        let view = mesh.view();
        // A member with a hash that this node has just had knows nothing new. It usually has the change too, and has yet to publish
        // that. If not, it asks.
        let others = differing(&view, self.key, own.current())
            .filter(|(member, hash)| member.confirmed && !own.is_recent(hash));
        let others: BTreeSet<_> = others
            .map(|(member, hash)| (member.id().clone(), hash.to_owned()))
            .collect();
        self.asked.retain(|other| others.contains(other));
        for other in others {
            if !self.asked.contains(&other) && exchange(other.0.clone()).await {
                self.asked.insert(other);
                // The others probably have the same list.
                return;
            }
        }
    }
}

/// The other alive members that publish a hash under `key` which is not `own`, each with its hash.
pub(super) fn differing<'a>(
    view: &'a View,
    key: &'a str,
    own: &'a str,
) -> impl Iterator<Item = (&'a Member, &'a str)> {
    let others = view
        .members
        .iter()
        .filter(|member| !member.is_local && member.status == Status::Alive);
    others.filter_map(move |member| {
        Some((
            member,
            member.metadata().get(key).filter(|hash| *hash != own)?,
        ))
    })
}
