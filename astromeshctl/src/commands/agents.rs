//! The command `agents list`: all agents with their health, and the nodes that host them.

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandOutput, CommandResult};
use crate::terminal::health;
use crate::terminal::table::{self, Column, TableRow};
use crate::terminal::terminal_width;
use crate::terminal::text::{ERROR, PLAIN, WARNING, list, styled};
use anstyle::Style;
use argh::{ArgsInfo, FromArgs};
use astromesh_client::client::DaemonClient;
use astromesh_client::daemon_url::DaemonUrl;
use astromesh_client::member_views;
use astromesh_core::api::{
    AgentList, AgentStatus, Carrier, MemberState, MeshHealth, ReplicaHealth, ReplicaState,
    ServiceHealth, ServiceKind, UnavailableAgent, Withheld,
};
use astromesh_core::config::agent::FILE_SUFFIX;
use astromesh_core::text::one_line;
use astromesh_core::text::words::{by_number, count};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The built-in agent.
const ECHO: &str = "echo";

/// Shows the agents of the mesh.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "agents", help_triggers("-h", "--help"))]
pub(crate) struct Options {
    /// the command
    #[argh(subcommand)]
    command: AgentsCommand,
}

/// The commands of `agents`.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(subcommand)]
enum AgentsCommand {
    /// `agents list`
    List(AgentsList),
}

/// Lists all agents with their health, and the nodes that host them.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "list",
    help_triggers("-h", "--help"),
    note = "`agents` alone does the same. The requests, the errors and the median latency (P50) are those of the last ten minutes.",
    note = "With --json, the command prints the response of `GET /v1/agents`, and under `health` the agents of `GET /v1/mesh/health`."
)]
struct AgentsList {}

/// Shows all agents and the nodes that host them.
pub(super) async fn run(options: &Options, context: &Context) -> CommandResult {
    let daemon = &context.client(DEFAULT_TIMEOUT)?;
    let AgentsCommand::List(_) = options.command;
    let body = daemon.agents().await?;
    let agents = body.parse()?;
    let health = daemon.service_health().await;
    if context.json {
        return Ok(CommandOutput::done(with_health(body.text()?, &health)));
    }
    let has_own = agents.agents.iter().any(|agent| agent.name != ECHO);
    let folders = match has_own {
        true => Vec::new(),
        false => agent_folders(daemon).await,
    };
    let text = render(agents, &health, &folders, daemon.url());
    Ok(CommandOutput::done(text))
}

/// Adds the health of the agents to the JSON of their list, if the daemon reports it.
fn with_health(list: String, health: &MeshHealth) -> String {
    let agents: Vec<_> = health.of_kind(ServiceKind::Agent).collect();
    match serde_json::from_str(&list) {
        Ok(Value::Object(mut fields)) if !agents.is_empty() => {
            fields.insert("health".to_owned(), json!(agents));
            Value::Object(fields).to_string()
        }
        _ => list,
    }
}

/// Returns the folders from which the nodes read agent files, as far as they can be asked.
async fn agent_folders(daemon: &DaemonClient) -> Vec<String> {
    let Some((node, views)) = member_views::ask_nodes(daemon).await else {
        return Vec::new();
    };
    let others = views.into_iter().filter_map(|view| view.agents_dir);
    let folders: BTreeSet<String> = node.agents_dir.into_iter().chain(others).collect();
    folders.into_iter().collect()
}

/// Formats the agents. `folders` are those from which agent files are read, if there are none.
fn render(agents: AgentList, health: &MeshHealth, folders: &[String], url: &DaemonUrl) -> String {
    let services: Vec<&ServiceHealth> = health.of_kind(ServiceKind::Agent).collect();
    // The line of a service says where it is unavailable.
    let is_unsaid = |name: &str| {
        let service = health.service(ServiceKind::Agent, name);
        service.is_none_or(|service| !service.has(ReplicaState::Unavailable))
    };
    let own = agents.withheld.iter().filter(|it| is_unsaid(&it.name));
    let mut warnings: Vec<String> = own.map(withheld).collect();
    warnings.extend(agents.rejected_files.iter().map(rejected_file));
    if services.is_empty() {
        warnings.extend(agents.unavailable.iter().map(unavailable));
    }
    let agents = agents.agents;
    let advice = match folders {
        [] => String::new(),
        folders => format!(
            "Agent files (*{FILE_SUFFIX}) are read from {}\n\n",
            list(folders, ", ")
        ),
    };
    if agents.is_empty() && services.is_empty() && warnings.is_empty() {
        return format!("{advice}No agents, as {url} sees it");
    }
    let mut parts = Vec::new();
    if !services.is_empty() {
        parts.push(table_of(
            services.iter().copied().map(Row::of_service).collect(),
        ));
        warnings.extend(services.iter().filter_map(|service| health::line(service)));
    } else if !agents.is_empty() {
        // The token may not read the health.
        let mut agents = agents;
        agents.sort_by_cached_key(|agent| (reach(agent), agent.name.clone()));
        parts.push(table_of(agents.iter().map(Row::of_agent).collect()));
        warnings.extend(agents.iter().filter_map(warning));
    }
    if !warnings.is_empty() {
        parts.push(warnings.join("\n"));
    }
    let source = styled(Style::new().dimmed(), &format!("As {url} sees it"));
    parts.push(advice + &source);
    parts.join("\n\n")
}

/// How many of an agent's nodes are alive. The worst comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum AgentReach {
    Nowhere,
    Partly,
    Everywhere,
}

fn reach(agent: &AgentStatus) -> AgentReach {
    let alive = agent
        .nodes
        .iter()
        .filter(|node| node.status == MemberState::Alive)
        .count();
    match alive {
        0 => AgentReach::Nowhere,
        some if some < agent.nodes.len() => AgentReach::Partly,
        _ => AgentReach::Everywhere,
    }
}

/// An agent in the table.
struct Row<'a> {
    name: &'a str,
    health: Option<&'a ServiceHealth>,
    nodes: Vec<String>,
    style: Style,
}

impl<'a> Row<'a> {
    fn of_service(service: &'a ServiceHealth) -> Self {
        Self {
            name: &service.name,
            health: Some(service),
            nodes: service.replicas.iter().map(replica_name).collect(),
            style: health::row_style(service.state),
        }
    }

    fn of_agent(agent: &'a AgentStatus) -> Self {
        let mut nodes: Vec<String> = agent.nodes.iter().map(node_name).collect();
        nodes.sort_by_cached_key(|name| by_number(name));
        Self {
            name: &agent.name,
            health: None,
            nodes,
            style: match reach(agent) {
                AgentReach::Nowhere => ERROR,
                AgentReach::Partly => WARNING,
                AgentReach::Everywhere => PLAIN,
            },
        }
    }
}

/// Formats the agents, each with as many of its nodes as fit into the terminal.
fn table_of(rows: Vec<Row<'_>>) -> String {
    let mut columns = vec![Column::left("AGENT")];
    columns.extend(health::COLUMNS);
    let cells = rows.iter().map(|row| TableRow {
        cells: [one_line(row.name)]
            .into_iter()
            .chain(health::cells(row.health))
            .collect(),
        style: row.style,
    });
    let mut cells: Vec<TableRow> = cells.collect();
    table::remove_unknown(&mut columns, &mut cells);
    let used = table::width(&columns, &cells) + 2;
    let room = terminal_width().map_or(usize::MAX, |width| width.saturating_sub(used));
    columns.push(Column::left("NODES"));
    for (cells, row) in cells.iter_mut().zip(rows) {
        cells.cells.push(first_of(&row.nodes, room));
    }
    table::render(&columns, &cells)
}

fn replica_name(replica: &ReplicaHealth) -> String {
    match (replica.state, replica.slots_used) {
        (ReplicaState::Healthy, 0) => replica.node.clone(),
        (ReplicaState::Healthy, running) => format!("{} ({running} running)", replica.node),
        (state, _) => format!("{} ({state})", replica.node),
    }
}

/// Lists the names that fit into `width`, and the number of the others: `box1, box2 and 18 more`.
fn first_of(names: &[String], width: usize) -> String {
    let shown = |number: usize| match names.len() - number {
        0 => list(names, ", "),
        others => format!("{} and {others} more", list(&names[..number], ", ")),
    };
    let fitting = (1..=names.len()).rev().map(shown);
    let mut fitting = fitting.skip_while(|text| text.chars().count() > width);
    fitting
        .next()
        .unwrap_or_else(|| count(names.len() as u64, "node"))
}

fn node_name(node: &Carrier) -> String {
    match (&node.status, node.active_requests) {
        (MemberState::Alive, None | Some(0)) => node.name.clone(),
        (MemberState::Alive, Some(running)) => format!("{} ({running} running)", node.name),
        (status, _) => format!("{} ({status})", node.name),
    }
}

/// Formats an agent that another node has but cannot run now.
fn unavailable(agent: &UnavailableAgent) -> String {
    let (name, node) = (one_line(&agent.name), one_line(&agent.node));
    let line = format!(
        "! {name}: unavailable on {node}: {}",
        one_line(&agent.reason)
    );
    styled(ERROR, &line)
}

/// Formats an agent that the responding node has but cannot run now.
fn withheld(agent: &Withheld) -> String {
    let (name, reason) = (one_line(&agent.name), one_line(&agent.reason));
    let line = format!("! {name}: unavailable on this node: {reason}");
    styled(ERROR, &line)
}

/// Formats an agent file that the responding node does not use.
fn rejected_file(file: &Withheld) -> String {
    let line = format!("! {}: {}", one_line(&file.name), one_line(&file.reason));
    styled(ERROR, &line)
}

fn warning(agent: &AgentStatus) -> Option<String> {
    let name = one_line(&agent.name);
    let (style, why) = match reach(agent) {
        AgentReach::Everywhere => return None,
        AgentReach::Partly => (
            WARNING,
            "not all its nodes are alive; the others take its requests",
        ),
        AgentReach::Nowhere => (
            ERROR,
            "none of its nodes is alive; requests may fail until one is",
        ),
    };
    Some(styled(
        style,
        &format!("! {name}: {why} (astromeshctl mesh nodes)"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn twenty_nodes_fit_into_a_line() {
        let names: Vec<String> = (1..=20).map(|number| format!("box{number}")).collect();
        assert_eq!(first_of(&names, 30), "box1, box2, box3 and 17 more");
        assert_eq!(first_of(&names, 5), "20 nodes");
        assert_eq!(first_of(&names[..2], 10), "box1, box2");
        assert_eq!(first_of(&[], 10), "0 nodes");
    }
}
