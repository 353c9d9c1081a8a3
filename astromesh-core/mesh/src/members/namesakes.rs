//! Members that have the same name, such as machines with equal host names.
//!
//! A node gets a new id at each start, and often a new address, so only its name shows that it has
//! returned. If it was alive together with other members of that name, it has returned only when
//! there is one more than those.

use maia::NodeId;
use maia::view::{Member, Status, View};
use std::collections::{BTreeMap, HashMap};

/// For each member, the most other members of its name that were alive together with it.
#[derive(Debug, Default)]
pub(crate) struct Namesakes(BTreeMap<NodeId, usize>);

impl Namesakes {
    pub(crate) fn update(&mut self, view: &View) {
        self.0.retain(|id, _| view.member(id).is_some());
        let mut by_name: HashMap<&str, Vec<&Member>> = HashMap::new();
        for member in alive_members(view) {
            by_name
                .entry(member.name().as_str())
                .or_default()
                .push(member);
        }
        for mut members in by_name.into_values() {
            // A killed node still counts as alive when its successor joins, but sends no heartbeat.
            let last_join = members.iter().map(|member| member.since).max();
            members.retain(|member| Some(member.heard) > last_join);
            if members.len() < 2 {
                continue;
            }
            for member in &members {
                let count = self.0.entry(member.id().clone()).or_default();
                *count = (members.len() - 1).max(*count);
            }
        }
    }

    pub(crate) fn count(&self, id: &NodeId) -> usize {
        self.0.get(id).copied().unwrap_or_default()
    }
}

/// Whether the node with this `name`, which had this many `namesakes`, is a member again.
pub(crate) fn has_returned(name: &str, namesakes: usize, view: &View) -> bool {
    alive_members(view)
        .filter(|member| member.name().as_str() == name)
        .count()
        > namesakes
}

/// The other verified members that are alive.
pub(crate) fn alive_members(view: &View) -> impl Iterator<Item = &Member> {
    view.members
        .iter()
        .filter(|member| !member.is_local && member.confirmed && member.status == Status::Alive)
}
