//! The last lists of nodes that are no members any more. For 30 days, no other model answers in the place of their agents and models.
//! Clients get 503 meanwhile, or only for a day for an agent whose workers were replaced.

use super::{Inventory, Need, NodeQueries, OtherNode, OtherNodes};
use astromesh_core::api::{ModelServer, NodeServers};
use astromesh_core::clock;
use astromesh_mesh::Membership;
use maia::{NodeId, Url};
use std::sync::Arc;

/// How many lists of nodes that no longer exist are kept.
const MAX_REMOVED: usize = 1_024;

/// What a node offered when it was last a member.
#[derive(Clone, Debug, Default)]
pub struct LastList {
    /// The id that the node had.
    pub node_id: String,
    /// Its address. Empty if that is not known.
    pub url: String,
    /// How many other members of its name were alive together with it.
    pub namesakes: usize,
    /// When it was last a member at the latest, in Unix seconds.
    pub seen: u64,
    /// Its name, its agents and its model servers.
    pub servers: Arc<NodeServers>,
}

/// Whether names that were last `seen` at this time, in Unix seconds, are too old to count as missing.
pub fn are_names_expired(seen: u64) -> bool {
    const KEPT_SECONDS: u64 = 30 * 24 * 60 * 60;
    clock::unix_time().as_secs().saturating_sub(seen) > KEPT_SECONDS
}

impl LastList {
    /// The list of a machine that was asleep already when this node started.
    pub(crate) fn from_sleeping(servers: NodeServers) -> Self {
        Self {
            node_id: servers.node_id.clone(),
            seen: clock::unix_time().as_secs(),
            servers: Arc::new(servers),
            ..Self::default()
        }
    }

    /// Whether `newer` says what has become of the models in this list. It does not while one of
    /// the servers is off or loading.
    fn is_outdated_by(&self, newer: &NodeServers) -> bool {
        let had_list = |name: &str| {
            self.servers
                .models
                .iter()
                .any(|old| old.name == name && !old.incomplete)
        };
        let has_lost_list = |server: &ModelServer| {
            server.incomplete && server.last_models.is_empty() && had_list(&server.name)
        };
        newer.node == self.servers.node && !newer.models.iter().any(has_lost_list)
    }
}

impl Inventory {
    /// Adds lists from before the start of this node.
    pub fn remember(&self, lists: &[LastList]) {
        self.change(|others| {
            for list in lists {
                let bytes = serde_json::to_vec(&*list.servers).map_or(0, |text| text.len());
                others.remember(list.clone(), bytes);
            }
        });
    }

    /// Drops the last lists that are too old or forgotten, and notes which members share their
    /// names. Call this about once a second.
    pub fn review(&self, mesh: &Membership) {
        let view = mesh.view();
        let has_left = mesh.has_left_members_behind();
        let is_forgotten =
            |list: &LastList| Url::new(&list.url).is_ok_and(|url| view.is_forgotten(&url));
        let is_over = |list: &LastList| {
            let is_asleep = || {
                mesh.machines
                    .asleep()
                    .iter()
                    .any(|(_, machine)| machine.name == list.servers.node)
            };
            has_left || is_forgotten(list) || (are_names_expired(list.seen) && !is_asleep())
        };
        let known = self.others();
        let has_new_namesake = known
            .nodes
            .iter()
            .any(|(id, node)| mesh.namesakes(id) > node.namesakes);
        if has_new_namesake || known.removed.iter().any(|(list, _)| is_over(list)) {
            // Containers inherit addresses, so one command can end several lists. Those for the other names must succeed too.
            for list in known.former_lists().filter(|list| is_forgotten(list)) {
                mesh.add_forgotten(&list.node_id, &list.servers.node);
            }
            self.change(|others| {
                others.removed.retain(|(list, _)| !is_over(list));
                for (id, node) in &mut others.nodes {
                    node.namesakes = node.namesakes.max(mesh.namesakes(id));
                }
            });
        }
    }

    fn change(&self, change: impl Fn(&mut OtherNodes)) {
        self.others.rcu(|others| {
            let mut others = OtherNodes::clone(others);
            change(&mut others);
            others.version += 1;
            others
        });
    }
}

impl NodeQueries {
    /// Drops the last lists of the former member with this id or name, and returns them.
    pub fn forget_lists(self: &Arc<Self>, who: &str) -> Vec<LastList> {
        // The member may have been removed just now.
        self.request_servers(Need::Routing);
        let known = self.inventory.others();
        let lists = known.former_lists();
        let with_id = lists.clone().find(|list| list.node_id == who);
        // An earlier start of the node may have left a list too.
        let is_meant = |list: &LastList| match with_id {
            Some(found) => {
                list.node_id == who
                    || (list.namesakes == 0 && list.servers.node == found.servers.node)
            }
            None => list.servers.node == who,
        };
        self.inventory
            .change(|others| others.removed.retain(|(list, _)| !is_meant(list)));
        lists.filter(|list| is_meant(list)).cloned().collect()
    }
}

impl OtherNodes {
    /// The last lists of nodes that were removed from the member list. Some may have returned with another id.
    pub fn removed(&self) -> impl Iterator<Item = &Arc<NodeServers>> {
        self.removed.iter().map(|(list, _)| &list.servers)
    }

    /// The same with what is known of their nodes.
    pub fn former_lists(&self) -> impl Iterator<Item = &LastList> + Clone {
        self.removed.iter().map(|(list, _)| list)
    }

    /// The lists of the present members, for [`Inventory::remember`] at the next start.
    pub fn present_lists(&self) -> impl Iterator<Item = LastList> {
        self.nodes
            .iter()
            .filter_map(|(id, node)| node.last_list(id))
    }

    /// Keeps the list of a node that no longer exists, in place of an earlier one of the same node.
    pub(super) fn remember(&mut self, list: LastList, bytes: usize) {
        self.removed.retain(|(old, _)| {
            let is_same_node = old.namesakes == 0 || old.url == list.url;
            !(is_same_node && old.is_outdated_by(&list.servers))
        });
        self.removed.push_back((list, bytes));
        let excess = self.removed.len().saturating_sub(MAX_REMOVED);
        self.removed.drain(..excess);
    }

    /// Drops the last list of a node with this `name` if it is back, and has sent a newer one.
    pub(super) fn drop_outdated(&mut self, name: &str) {
        self.removed.retain(|(old, _)| {
            if old.servers.node != name {
                return true;
            }
            let mut successors = self.nodes.values().filter(|node| {
                node.servers
                    .as_ref()
                    .is_some_and(|newer| old.is_outdated_by(newer))
            });
            successors.clone().count() <= old.namesakes
                && !successors.any(|node| node.url.as_str() == old.url)
        });
    }
}

impl OtherNode {
    /// Its last list, if it offered anything.
    pub(super) fn last_list(&self, id: &NodeId) -> Option<LastList> {
        let servers = self.servers.as_ref()?;
        let is_empty = servers.agents.is_empty() && servers.models.is_empty();
        if is_empty || servers.node.is_empty() {
            return None;
        }
        Some(LastList {
            node_id: id.to_string(),
            url: self.url.to_string(),
            namesakes: self.namesakes,
            seen: clock::unix_time().as_secs(),
            servers: Arc::clone(servers),
        })
    }
}
