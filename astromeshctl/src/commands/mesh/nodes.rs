//! The command `mesh nodes`: a table with the problems below it, or the details of one node.

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandOutput, CommandResult};
use crate::terminal::table::{self, Column, TableRow};
use crate::terminal::terminal_width;
use crate::terminal::text::{list, style, styled, warnings};
use anstyle::Style;
use argh::{ArgsInfo, FromArgs};
use astromesh_client::status::{find_member, mesh_of};
use astromesh_core::api::{DepartedNode, MemberStatus, MeshStatus, NodeServers, NodeStatus};
use astromesh_core::mesh_summary::{
    age, count, departures, has_load, has_machine_load, order, shown_status, status_age,
};
use astromesh_core::text::one_line;

const COLUMNS: [Column; 9] = [
    Column::left("  NAME"),
    Column::left("STATUS"),
    Column::right("SINCE"),
    Column::left("ADDRESS"),
    Column::left("ROLE"),
    Column::left("VERSION"),
    Column::right("AGENTS"),
    Column::right("REQS"),
    Column::right("CPU"),
];

/// The columns that are left out on a narrow terminal, in this order.
const SPARE: [&str; 5] = ["VERSION", "CPU", "SINCE", "ROLE", "REQS"];

const ALL_COLUMNS: [Column; 10] = [
    Column::left("  NAME"),
    Column::left("STATUS"),
    Column::right("SINCE"),
    Column::left("URL"),
    Column::left("ROLE"),
    Column::left("VERSION"),
    Column::left("SERVICES"),
    Column::left("AGENTS"),
    Column::left("LOAD"),
    Column::left("ID"),
];

/// Lists the nodes with their status, address, role, version, agents and load.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "nodes",
    help_triggers("-h", "--help"),
    example = "astromeshctl mesh nodes --wide",
    example = "astromeshctl mesh nodes worker-2",
    note = "Nodes with problems come first.",
    note = "With --json, the command prints the response of `GET /v1/system/status`, or the entry of the named node in it."
)]
pub(crate) struct Options {
    /// show all columns, which is the default without a terminal
    #[argh(switch)]
    wide: bool,
    /// show all details of the node with this name or id
    #[argh(positional, arg_name = "name|id")]
    who: Option<String>,
}

pub(super) async fn run(options: &Options, context: &Context) -> CommandResult {
    let daemon = &context.client(DEFAULT_TIMEOUT)?;
    let seen = daemon.status().await?;
    let mesh = mesh_of(&seen, daemon)?;
    if let Some(who) = &options.who {
        let member = find_member(who, &seen, daemon)?;
        if context.json {
            let member = serde_json::to_string(member).expect("a member makes JSON");
            return Ok(CommandOutput::done(member));
        }
        let mut nodes = daemon.servers_or_empty().await.nodes.into_iter();
        let servers = nodes.find(|node| node.node_id == member.node_id);
        let text = render_one(member, &servers.unwrap_or_default());
        return Ok(CommandOutput::done(text));
    }
    let width = terminal_width().filter(|_| !options.wide);
    Ok(CommandOutput::done(match context.json {
        true => seen.json.clone(),
        false => render(&seen.status.node, mesh, width),
    }))
}

/// Formats all members as `node` sees them, with the columns that fit into `width`, or with all if it is `None`.
fn render(node: &NodeStatus, mesh: &MeshStatus, width: Option<usize>) -> String {
    let mut members: Vec<&MemberStatus> = mesh.members.iter().collect();
    members.sort_by_cached_key(|member| order(member));
    let rows = |cells: fn(&MemberStatus) -> Vec<String>, columns: &[Column]| {
        let row = |member: &&MemberStatus| TableRow {
            cells: cells(member),
            style: style(shown_status(member)),
        };
        let departed = departures(mesh).map(|node| TableRow {
            cells: columns.iter().map(|it| departed_cell(node, it)).collect(),
            style: Style::new().dimmed(),
        });
        members
            .iter()
            .map(row)
            .chain(departed)
            .collect::<Vec<TableRow>>()
    };
    let mut parts = vec![match width {
        Some(width) => {
            let rows = rows(cells, &COLUMNS);
            table::render_within(width, &COLUMNS, &rows, &SPARE)
        }
        None => table::render(&ALL_COLUMNS, &rows(all_cells, &ALL_COLUMNS)),
    }];
    let warnings = warnings(mesh);
    if !warnings.is_empty() {
        parts.push(warnings.join("\n"));
    }
    parts.push(styled(Style::new().dimmed(), &footer(node, mesh)));
    parts.join("\n\n")
}

/// Formats all details of one member and its servers.
fn render_one(member: &MemberStatus, servers: &NodeServers) -> String {
    let mut status = format!("{} for {}", shown_status(member), age(status_age(member)));
    let reason = match shown_status(member) {
        "drained" => member.drain.as_ref().map(|drain| &drain.reason),
        "ejected" => member.routing.reason.as_ref(),
        "alive" | "draining" => None,
        _ => member.reason.as_ref(),
    };
    let reason = reason.filter(|reason| !reason.is_empty());
    for part in [reason, member.next.as_ref()].into_iter().flatten() {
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
    let agents = servers.agents.iter().map(|agent| {
        let text = server(&agent.name, agent.trouble.as_ref(), agent.active_requests);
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
    let lines = lines.into_iter().chain(agents).chain(models);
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

fn cells(member: &MemberStatus) -> Vec<String> {
    let url = one_line(&member.url);
    let known_if = |is_known, text: String| match is_known {
        true => text,
        false => "-".to_owned(),
    };
    vec![
        name(member),
        one_line(shown_status(member)),
        age(status_age(member)),
        without_scheme(&url).to_owned(),
        known(member.role.as_ref()),
        known(member.version.as_ref()),
        member.agents.len().to_string(),
        known_if(has_load(member), member.active_requests.to_string()),
        known_if(
            has_machine_load(member),
            format!("{:.0}%", member.cpu_percent),
        ),
    ]
}

fn all_cells(member: &MemberStatus) -> Vec<String> {
    vec![
        name(member),
        one_line(shown_status(member)),
        age(status_age(member)),
        one_line(&member.url),
        known(member.role.as_ref()),
        known(member.version.as_ref()),
        list(&member.services, ","),
        list(&member.agents, ","),
        match has_load(member) {
            true if has_machine_load(member) => format!(
                "{} run, {:.0}% cpu",
                member.active_requests, member.cpu_percent
            ),
            true => format!("{} run", member.active_requests),
            false => "-".to_owned(),
        },
        one_line(&member.node_id),
    ]
}

/// What a column shows of a node that is no member any more.
fn departed_cell(node: &DepartedNode, column: &Column) -> String {
    let url = one_line(&node.url);
    match column.title {
        "  NAME" => format!("  {}", one_line(&node.name)),
        "STATUS" => one_line(&node.status),
        "SINCE" => age(node.since_seconds),
        "ADDRESS" => without_scheme(&url).to_owned(),
        "URL" => url,
        "ROLE" => known(node.role.as_ref()),
        "VERSION" => known(node.version.as_ref()),
        "ID" => one_line(&node.node_id),
        _ => "-".to_owned(),
    }
}

fn without_scheme(url: &str) -> &str {
    url.strip_prefix("http://").unwrap_or(url)
}

fn name(member: &MemberStatus) -> String {
    format!("{} {}", mark(member), one_line(&member.name))
}

fn known(text: Option<&String>) -> String {
    text.map_or_else(|| "-".to_owned(), |text| one_line(text))
}

/// Returns the character before a name. If the node that responded is the leader, it is marked as the leader only.
fn mark(member: &MemberStatus) -> char {
    match (member.leader, member.here) {
        (true, _) => '*',
        (false, true) => '>',
        (false, false) => ' ',
    }
}

fn footer(node: &NodeStatus, mesh: &MeshStatus) -> String {
    let name = one_line(&node.name);
    let has = |wanted| mesh.members.iter().any(|member| mark(member) == wanted);
    let whose = if mesh.left {
        format!("As {name} sees it, which has left the mesh")
    } else {
        format!("As {name} sees it")
    };
    match (has('*'), has('>')) {
        (true, true) => format!("{whose} (* leader, > this node)"),
        (true, false) => format!("{whose} (* leader)"),
        (false, true) => format!("{whose} (no leader, > this node)"),
        (false, false) => whose,
    }
}
