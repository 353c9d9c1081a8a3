//! The command `mesh nodes`: a table with the problems below it, or the details of one node.

mod details;
mod filter;

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandError, CommandOutput, CommandResult};
use crate::terminal::table::{self, Column, TableRow};
use crate::terminal::terminal_width;
use crate::terminal::text::{list, style, styled, warnings};
use anstyle::Style;
use argh::{ArgsInfo, FromArgs};
use astromesh_client::status::{find_departed, find_member, mesh_of};
use astromesh_core::api::{DepartedNode, MemberStatus, MeshStatus, NodeStatus};
use astromesh_core::mesh_summary::{
    age, departures, has_load, has_machine_load, order, shown_status, status_age,
};
use astromesh_core::text::one_line;
use filter::NodeFilter;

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
    example = "astromeshctl mesh nodes --status suspect,dead --role worker",
    example = "astromeshctl mesh nodes worker-2",
    note = "Nodes with problems come first.",
    note = "With --json, the command prints the response of `GET /v1/system/status`, or the entry of the named node in it. With a filter, `members` and `departed` have only the nodes that pass."
)]
pub(crate) struct Options {
    /// show all columns, which is the default without a terminal
    #[argh(switch)]
    wide: bool,
    /// show only nodes with one of these statuses: `alive`, `suspect`, `dead`, `ejected`, `drained`, `draining`, `left` or `asleep`
    #[argh(option, arg_name = "status,…", from_str_fn(filter::statuses))]
    status: Option<filter::Choices>,
    /// show only nodes with one of these roles: `gateway`, `worker`, `inference`, `full` or `custom`
    #[argh(option, arg_name = "role,…", from_str_fn(filter::roles))]
    role: Option<filter::Choices>,
    /// show all details of the node with this name or id
    #[argh(positional, arg_name = "name|id")]
    who: Option<String>,
}

pub(super) async fn run(options: &Options, context: &Context) -> CommandResult {
    let filter = NodeFilter {
        statuses: options.status.as_ref(),
        roles: options.role.as_ref(),
    };
    if options.who.is_some() && !filter.is_empty() {
        return Err(CommandError::Setting {
            name: "mesh nodes",
            why: "expected the name of a node, or --status and --role, but not both".to_owned(),
        });
    }
    let daemon = &context.client(DEFAULT_TIMEOUT)?;
    let seen = daemon.status().await?;
    let mesh = mesh_of(&seen, daemon)?;
    let width = terminal_width().filter(|_| !options.wide);
    let Some(who) = &options.who else {
        return Ok(CommandOutput::done(match context.json {
            true => filter.apply_to_json(&seen.json, mesh),
            false => render(&seen.status.node, mesh, &filter, width),
        }));
    };
    if let Some(node) = find_departed(who, mesh) {
        return Ok(CommandOutput::done(match context.json {
            true => serde_json::to_string(node).expect("a node makes JSON"),
            false => details::of_departed(node),
        }));
    }
    let member = find_member(who, &seen, daemon)?;
    if context.json {
        let member = serde_json::to_string(member).expect("a member makes JSON");
        return Ok(CommandOutput::done(member));
    }
    let mut nodes = daemon.servers_or_empty().await.nodes.into_iter();
    let servers = nodes.find(|node| node.node_id == member.node_id);
    let health = daemon.service_health().await;
    let text = details::of_member(member, &servers.unwrap_or_default(), &health);
    Ok(CommandOutput::done(text))
}

/// Formats the nodes that pass the filter as `node` sees them, with the columns that fit into `width`, or with all if it is `None`.
fn render(
    node: &NodeStatus,
    mesh: &MeshStatus,
    filter: &NodeFilter<'_>,
    width: Option<usize>,
) -> String {
    let members = mesh.members.iter();
    let mut members: Vec<_> = members.filter(|it| filter.has_member(it)).collect();
    let departed: Vec<&DepartedNode> = match filter.is_empty() {
        true => departures(mesh).collect(),
        false => (mesh.departed.iter().filter(|it| filter.has_departed(it))).collect(),
    };
    members.sort_by_cached_key(|member| order(member));
    let rows = |cells: fn(&MemberStatus) -> Vec<String>, columns: &[Column]| {
        let row = |member: &&MemberStatus| TableRow {
            cells: cells(member),
            style: style(shown_status(member)),
        };
        let departed = departed.iter().map(|node| TableRow {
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
    // The problems are those of the whole mesh.
    if !warnings.is_empty() && filter.is_empty() {
        parts.push(warnings.join("\n"));
    }
    parts.push(styled(Style::new().dimmed(), &footer(node, mesh)));
    parts.join("\n\n")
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
