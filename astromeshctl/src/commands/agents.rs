//! The command `agents list`: all agents, and the nodes that host them.

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandOutput, CommandResult};
use crate::terminal::table::{self, Column, TableRow};
use crate::terminal::terminal_width;
use crate::terminal::text::{list, style, styled};
use anstyle::Style;
use argh::{ArgsInfo, FromArgs};
use astromesh_client::client::DaemonClient;
use astromesh_client::member_views;
use astromesh_core::agent::FILE_SUFFIX;
use astromesh_core::api::{AgentList, AgentStatus, Carrier, UnavailableAgent, Withheld};
use astromesh_core::mesh_summary::{by_number, count};
use astromesh_core::text::one_line;
use maia::Url;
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

/// Lists all agents, and the nodes that host them.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "list",
    help_triggers("-h", "--help"),
    note = "With --json, the command prints the response of `GET /v1/agents`."
)]
struct AgentsList {}

/// Shows all agents and the nodes that host them.
pub(super) async fn run(options: &Options, context: &Context) -> CommandResult {
    let daemon = &context.client(DEFAULT_TIMEOUT)?;
    let AgentsCommand::List(_) = options.command;
    let body = daemon.agents().await?;
    let agents = body.parse()?;
    if context.json {
        return Ok(CommandOutput::done(body.text()?));
    }
    let has_own = agents.agents.iter().any(|agent| agent.name != ECHO);
    let folders = match has_own {
        true => Vec::new(),
        false => agent_folders(daemon).await,
    };
    Ok(CommandOutput::done(render(agents, &folders, daemon.url())))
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
fn render(agents: AgentList, folders: &[String], url: &Url) -> String {
    let mut warnings: Vec<String> = agents.withheld.iter().map(withheld).collect();
    warnings.extend(agents.rejected_files.iter().map(rejected_file));
    warnings.extend(agents.unavailable.iter().map(unavailable));
    let mut agents = agents.agents;
    let advice = match folders {
        [] => String::new(),
        folders => format!(
            "Agent files (*{FILE_SUFFIX}) are read from {}\n\n",
            list(folders, ", ")
        ),
    };
    if agents.is_empty() && warnings.is_empty() {
        return format!("{advice}No agents, as {url} sees it");
    }
    agents.sort_by_cached_key(|agent| (reach(agent), agent.name.clone()));
    let widest = agents
        .iter()
        .map(|agent| one_line(&agent.name).chars().count());
    let name_width = widest.max().unwrap_or(0).max(5) + 2;
    let width = terminal_width().map(|width| width.saturating_sub(name_width));
    let rows = agents
        .iter()
        .map(|agent| row(agent, width.unwrap_or(usize::MAX)));
    let rows: Vec<TableRow> = rows.collect();
    let mut parts = Vec::new();
    if !rows.is_empty() {
        let columns = [Column::left("AGENT"), Column::left("NODES")];
        parts.push(table::render(&columns, &rows));
    }
    warnings.extend(agents.iter().filter_map(warning));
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
        .filter(|node| node.status == "alive")
        .count();
    match alive {
        0 => AgentReach::Nowhere,
        some if some < agent.nodes.len() => AgentReach::Partly,
        _ => AgentReach::Everywhere,
    }
}

/// Formats an agent, with as many of its nodes as fit into `width`.
fn row(agent: &AgentStatus, width: usize) -> TableRow {
    let mut nodes: Vec<String> = agent.nodes.iter().map(node_name).collect();
    nodes.sort_by_cached_key(|name| by_number(name));
    TableRow {
        cells: vec![one_line(&agent.name), first_of(&nodes, width)],
        style: style(match reach(agent) {
            AgentReach::Nowhere => "dead",
            AgentReach::Partly => "suspect",
            AgentReach::Everywhere => "alive",
        }),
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
    match (node.status.as_str(), node.active_requests) {
        ("alive", None | Some(0)) => node.name.clone(),
        ("alive", Some(running)) => format!("{} ({running} running)", node.name),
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
    styled(style("dead"), &line)
}

/// Formats an agent that the responding node has but cannot run now.
fn withheld(agent: &Withheld) -> String {
    let (name, reason) = (one_line(&agent.name), one_line(&agent.reason));
    let line = format!("! {name}: unavailable on this node: {reason}");
    styled(style("dead"), &line)
}

/// Formats an agent file that the responding node does not use.
fn rejected_file(file: &Withheld) -> String {
    let line = format!("! {}: {}", one_line(&file.name), one_line(&file.reason));
    styled(style("dead"), &line)
}

fn warning(agent: &AgentStatus) -> Option<String> {
    let name = one_line(&agent.name);
    let (status, why) = match reach(agent) {
        AgentReach::Everywhere => return None,
        AgentReach::Partly => (
            "suspect",
            "not all its nodes are alive; the others take its requests",
        ),
        AgentReach::Nowhere => (
            "dead",
            "none of its nodes is alive; requests may fail until one is",
        ),
    };
    Some(styled(
        style(status),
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
