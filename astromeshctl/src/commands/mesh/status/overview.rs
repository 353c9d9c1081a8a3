//! The output of `mesh status`: a summary, then a line for each problem.

use crate::terminal::health::count_lines;
use crate::terminal::text::settings_lines;
use astromesh_core::api::{LeaderStatus, MemberStatus, MeshStatus, NodeStatus, SystemStatus};
use astromesh_core::report::mesh_summary::{has_load, tally};
use astromesh_core::text::one_line;
use astromesh_core::text::words::{age, count};

/// Formats the mesh as `node` sees it.
pub(super) fn render(status: &SystemStatus, mesh: &MeshStatus, warnings: Vec<String>) -> String {
    let node = &status.node;
    let leader = mesh.leader.as_ref().map_or("none".to_owned(), leader);
    let mut lines = vec![
        format!("Mesh      {}", tally(mesh)),
        format!("Leader    {leader}"),
        format!("Here      {}", here(node, mesh)),
    ];
    lines.extend(settings_lines(node));
    lines.push(format!(
        "Load      {} running",
        count(running(mesh), "request")
    ));
    lines.extend(mesh.health.iter().flat_map(count_lines));
    for (place, batch) in status.batches.iter().enumerate() {
        let title = if place == 0 { "Batches" } else { "" };
        let client = one_line(&batch.client);
        lines.push(format!("{title:<10}{client}: {batch}"));
    }
    lines.extend(keys(mesh).map(|keys| format!("Key       {keys}")));
    if !node.needs_restart.is_empty() {
        let keys: Vec<_> = node.needs_restart.iter().map(|key| one_line(key)).collect();
        lines.push(format!("Restart   needed for {}", keys.join(", ")));
    }
    lines.extend(outdated_tokens(node).map(|tokens| format!("Tokens    {tokens}")));
    if !warnings.is_empty() {
        lines.push(String::new());
        lines.extend(warnings);
    }
    lines.join("\n")
}

/// Returns how many nodes have each key, and which nodes do not have the new one yet. `None` if there is no key.
fn keys(mesh: &MeshStatus) -> Option<String> {
    let members = mesh.members.iter().filter(|member| has_load(member));
    let mut members: Vec<&MemberStatus> = members.collect();
    members.sort_by_key(|member| !member.here);
    let mut ids: Vec<&String> = Vec::new();
    for id in members.iter().flat_map(|member| &member.keys) {
        if !ids.contains(&id) {
            ids.push(id);
        }
    }
    // The last key of a list is the newest.
    let is_new = |id: &String| members.iter().any(|member| member.keys.last() == Some(id));
    let progress = |id: &String| {
        let without = members.iter().filter(|member| !member.keys.contains(id));
        let without: Vec<String> = without.map(|member| one_line(&member.name)).collect();
        let (all, with) = (members.len(), members.len() - without.len());
        let still = if is_new(id) { "" } else { "still " };
        let missing = match without.as_slice() {
            names if is_new(id) && !names.is_empty() => {
                format!(" (not yet: {})", names.join(", "))
            }
            _ => String::new(),
        };
        format!("{} {still}at {with} of {all}{missing}", one_line(id))
    };
    let keys: Vec<String> = ids.into_iter().map(progress).collect();
    (!keys.is_empty()).then(|| keys.join("; "))
}

/// Returns the clients whose tokens stop working when the old key is removed. `None` if there are none.
fn outdated_tokens(node: &NodeStatus) -> Option<String> {
    let tokens = node.outdated_tokens.iter();
    let clients =
        tokens.map(|token| format!("{} ({})", one_line(&token.client), one_line(&token.key)));
    let clients = clients.collect::<Vec<_>>().join(", ");
    (!clients.is_empty()).then(|| format!("still of a replaced key: {clients}"))
}

fn leader(leader: &LeaderStatus) -> String {
    format!(
        "{}, for {}",
        one_line(&leader.name),
        age(leader.since_seconds)
    )
}

fn here(node: &NodeStatus, mesh: &MeshStatus) -> String {
    format!(
        "{} (role {}, {}, up {}{})",
        one_line(&node.name),
        one_line(&node.role),
        one_line(&node.url),
        age(node.uptime_seconds),
        if mesh.draining { ", draining" } else { "" }
    )
}

fn running(mesh: &MeshStatus) -> u64 {
    let carriers = mesh.members.iter().filter(|member| has_load(member));
    carriers
        .map(|member| u64::from(member.active_requests))
        .sum()
}
