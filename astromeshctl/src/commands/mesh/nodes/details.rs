//! The output of `mesh nodes NAME`: all details of one node.

use super::known;
use crate::terminal::health::traffic;
use crate::terminal::text::list;
use astromesh_core::api::{
    DepartedNode, MemberState, MemberStatus, MeshHealth, NodeServers, ReplicaHealth, ServiceKind,
};
use astromesh_core::report::mesh_summary::{
    has_load, has_machine_load, next_status, shown_status, status_age,
};
use astromesh_core::text::one_line;
use astromesh_core::text::words::{age, count};

/// Formats all details of one member and its servers.
pub(super) fn of_member(
    member: &MemberStatus,
    servers: &NodeServers,
    health: &MeshHealth,
) -> String {
    let mut status = format!("{} for {}", shown_status(member), age(status_age(member)));
    let reason = match shown_status(member) {
        MemberState::Drained => member.drain.as_ref().map(|drain| &drain.reason),
        MemberState::Ejected => member.routing.reason.as_ref(),
        MemberState::Alive | MemberState::Draining => None,
        _ => member.reason.as_ref(),
    };
    let reason = reason.filter(|reason| !reason.is_empty());
    for part in [reason.map(String::as_str), next_status(member)]
        .into_iter()
        .flatten()
    {
        status = format!("{status}; {part}");
    }
    let machine = match has_machine_load(member) {
        true => format!(
            "; its machine uses {:.0}% CPU, {:.0}% memory",
            member.cpu_percent, member.memory_percent
        ),
        false => String::new(),
    };
    let load = match has_load(member) {
        true => format!("{} requests running{machine}", member.active_requests),
        false => "-".to_owned(),
    };
    let lines = [
        ("Name", member.name.clone()),
        ("Id", member.node_id.clone()),
        ("URL", member.url.clone()),
        ("Status", status),
        ("Heartbeat", format!("{} ago", age(member.silent_seconds))),
        ("Role", known(member.role.as_ref())),
        ("Version", known(member.version.as_ref())),
        ("Services", list(&member.services, ", ")),
        ("Agents", list(&member.agents, ", ")),
        ("Load", load),
        ("Failures", format!("{} requests", member.routing.failures)),
    ];
    let replicas = |kind| {
        health.of_kind(kind).flat_map(|service| {
            let own = service
                .replicas
                .iter()
                .filter(|it| it.node_id == member.node_id);
            own.map(|replica| (&service.name, replica))
        })
    };
    let agents = servers.agents.iter().map(|agent| {
        let text = match replicas(ServiceKind::Agent).find(|(name, _)| **name == agent.name) {
            Some((name, found)) => replica(name, found),
            None => server(&agent.name, agent.trouble.as_ref(), agent.active_requests),
        };
        ("Agent", text)
    });
    let models = servers.models.iter().map(|provider| {
        let name = match provider.name.as_str() {
            "" => "all servers",
            name => name,
        };
        let models = count(provider.models.len() as u64, "model");
        let text = server(name, provider.trouble.as_ref(), provider.active_requests);
        ("Models", format!("{text}; {models}"))
    });
    // A server may have hundreds of models that nobody uses.
    let used = replicas(ServiceKind::Model)
        .filter(|(_, replica)| replica.traffic.requests > 0 || !replica.last_errors.is_empty());
    let used = used.map(|(name, it)| ("Model", replica(&format!("{name} on {}", it.provider), it)));
    render(lines.into_iter().chain(agents).chain(models).chain(used))
}

/// Formats what is known of a node that is no member any more.
pub(super) fn of_departed(node: &DepartedNode) -> String {
    let reason = node.reason.iter().map(|reason| format!("; {reason}"));
    let status = format!("{} for {}", node.status, age(node.since_seconds));
    let lines = [
        ("Name", node.name.clone()),
        ("Id", node.node_id.clone()),
        ("URL", node.url.clone()),
        ("Status", status + &reason.collect::<String>()),
        ("Role", known(node.role.as_ref())),
        ("Version", known(node.version.as_ref())),
    ];
    render(lines.into_iter())
}

fn render(lines: impl Iterator<Item = (&'static str, String)>) -> String {
    let lines = lines.map(|(title, text)| format!("{title:<9}  {}", one_line(&text)));
    lines.collect::<Vec<_>>().join("\n")
}

/// Describes an agent or a model server: `coder: 2 requests running`.
fn server(name: &str, trouble: Option<&String>, active_requests: u32) -> String {
    match trouble {
        Some(trouble) => format!("{name}: {trouble}"),
        None => format!(
            "{name}: {} running",
            count(active_requests.into(), "request")
        ),
    }
}

/// Describes a replica: `coder: 0 requests running; failing (HTTP 500); 9 requests and 9 errors in 10 min`.
fn replica(name: &str, replica: &ReplicaHealth) -> String {
    let running = format!("{} running", count(replica.slots_used.into(), "request"));
    let state = match &replica.reason {
        Some(reason) => format!("{} ({reason})", replica.state),
        None => replica.state.to_string(),
    };
    let parts = [running, state]
        .into_iter()
        .chain(traffic(&replica.traffic));
    format!("{name}: {}", parts.collect::<Vec<_>>().join("; "))
}
