//! Why no node can run a request although some node has what it needs, or had it: clients then try again.

use crate::nodes::inventory::Inventory;
use astromesh_core::api::NodeServers;
use astromesh_core::clock;
use astromesh_core::config::settings::Service;
use astromesh_core::report::health::text::some_of;
use astromesh_core::text::words::{age, shell_word};
use astromesh_mesh::{NodeContext, is_asleep};
use maia::Instant;
use maia::view::{Capability, Member, Status};
use std::cmp::Reverse;
use std::sync::Arc;

/// Why the node of a sleeping machine runs nothing.
const ASLEEP: &str = "asleep";

/// For how long a replaced member is expected back. `mesh status` names it as long.
const EXPECTED_SECONDS: u64 = 24 * 60 * 60;

/// From this number of former members with one agent, they count as replaced containers. Fewer may be machines that are off for a weekend.
const FEWEST_REPLACED: usize = 3;

/// How many former members an error names. Each new container has a new name.
const MOST_NAMED: usize = 3;

/// Which former members make a target unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FormerMembers {
    /// All but the workers that were replaced more than a day ago.
    Expected,
    /// All that this node remembers. Machines with models are often off for days, and no other model may answer for a missing target.
    Remembered,
}

/// A node that had the target, and is dead or no member any more.
struct Missing<'a> {
    name: &'a str,
    reason: String,
    seconds: u64,
    /// The argument of `mesh forget`, unless that is no remedy.
    to_forget: Option<&'a str>,
}

/// Explains why the nodes with an agent or a model do not run it.
#[derive(Debug)]
pub struct Absences {
    context: Arc<NodeContext>,
    inventory: Arc<Inventory>,
}

impl Absences {
    pub(crate) fn new(context: &Arc<NodeContext>, inventory: &Arc<Inventory>) -> Self {
        Self {
            context: Arc::clone(context),
            inventory: Arc::clone(inventory),
        }
    }

    /// The other nodes that have a target, or had it by their last lists, each with the reason why it cannot run it now. `has` looks
    /// for the target in the record and the list of a node; nodes that were removed from the member list have no record. If the
    /// node has it, `has` returns what is wrong with it there, if anything is.
    pub fn unavailable_nodes(
        &self,
        former: FormerMembers,
        has: impl Fn(Option<&Member>, &NodeServers) -> Option<Option<String>>,
    ) -> Vec<String> {
        let Some(mesh) = &self.context.mesh else {
            return Vec::new();
        };
        let (view, now, lists) = (mesh.view(), mesh.now(), self.inventory.others());
        let none = NodeServers::default();
        let (mut reasons, mut missing) = (Vec::new(), Vec::new());
        for member in view.members.iter().filter(|member| !member.is_local) {
            let list = lists.get(member.id()).map_or(&none, |list| list);
            let Some(reason) =
                has(Some(member), list).and_then(|trouble| absence(member, now).or(trouble))
            else {
                continue;
            };
            let name = member.name().as_str();
            if matches!(member.status, Status::Dead | Status::Left) {
                missing.push(Missing {
                    name,
                    reason,
                    seconds: 0,
                    to_forget: (!is_asleep(member)).then_some(name),
                });
            } else {
                reasons.push(format!("{name}: {reason}"));
            }
        }
        let is_back = |name: &str| {
            let mut members = view.members.iter();
            members.any(|member| member.name().as_str() == name)
        };
        // The lists follow the view a little later.
        let gone = lists.lists().filter(|(id, ..)| view.member(id).is_none());
        let gone = gone.map(|(id, list, _)| (id.as_str(), list, 0));
        let removed = lists.former_lists().map(|list| {
            (
                list.node_id.as_str(),
                &list.servers,
                seconds_since(list.seen),
            )
        });
        let asleep = mesh.machines.asleep();
        let absent: Vec<_> = removed
            .chain(gone)
            .filter(|(_, list, _)| has(None, list).is_some())
            .collect();
        // Without a successor, the workers may only be off. This node is none, because it may be the first to start after a holiday.
        let has_successor = view
            .with(Capability::Service(&Service::Agents.label()))
            .any(|member| !member.is_local && member.takes_requests());
        let can_expire =
            former == FormerMembers::Expected && absent.len() >= FEWEST_REPLACED && has_successor;
        for (id, list, seconds) in absent {
            let name = list.node.as_str();
            let (reason, to_forget) = if asleep.iter().any(|(_, machine)| machine.name == name) {
                (ASLEEP, None)
            } else if can_expire && seconds > EXPECTED_SECONDS {
                continue;
            } else if is_back(name) {
                // The name would mean the present member.
                ("has not listed it again", Some(id))
            } else {
                ("no longer in the mesh", Some(name))
            };
            missing.push(Missing {
                name,
                reason: reason.to_owned(),
                seconds,
                to_forget,
            });
        }
        reasons.extend(describe(missing, self.context.node.name.as_str()));
        if self.context.is_joining() {
            reasons.push("this node has not found the others yet".to_owned());
        }
        reasons
    }

    /// Says when and where a target was last seen, if the list of a former member `has` it.
    pub fn last_seen(&self, has: impl Fn(&NodeServers) -> bool) -> Option<String> {
        let others = self.inventory.others();
        let mut lists: Vec<_> = others
            .former_lists()
            .filter(|list| has(&list.servers))
            .collect();
        lists.sort_by_key(|list| Reverse(list.seen));
        let age = age(seconds_since(lists.first()?.seen) as f64);
        let names: Vec<_> = lists.iter().map(|list| list.servers.node.clone()).collect();
        Some(format!("it was last seen {age} ago on {}", some_of(&names)))
    }
}

fn seconds_since(unix_seconds: u64) -> u64 {
    clock::unix_time().as_secs().saturating_sub(unix_seconds)
}

/// Names the latest of the `missing` nodes, counts the others, and says how the node `here` forgets one.
fn describe(mut missing: Vec<Missing<'_>>, here: &str) -> Vec<String> {
    missing.sort_by_key(|node| node.seconds);
    let (named, others) = missing.split_at(missing.len().min(MOST_NAMED));
    let mut parts: Vec<_> = named
        .iter()
        .map(|node| format!("{}: {}", node.name, node.reason))
        .collect();
    if !others.is_empty() {
        parts.push(format!("and {} more", others.len()));
    }
    if let Some(who) = named.iter().find_map(|node| node.to_forget) {
        let who = shell_word(who);
        parts.push(format!(
            "if that is final, run astromeshctl mesh forget {who} on {here}"
        ));
    }
    parts
}

/// Why a member gets no requests, whatever it has.
fn absence(member: &Member, now: Instant) -> Option<String> {
    match member.status {
        _ if is_asleep(member) => Some(ASLEEP.to_owned()),
        Status::Dead => Some(format!("dead for {}s", now.since(member.since).as_secs())),
        Status::Left => Some("left the mesh".to_owned()),
        _ if member.is_draining() => Some("draining".to_owned()),
        _ if member.is_unreachable => Some("unreachable".to_owned()),
        _ => None,
    }
}
