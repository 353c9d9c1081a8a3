//! The commands `agents list` and `run`.

use crate::command::RunOptions;
use crate::conversation::Conversation;
use crate::exit::{CommandError, CommandOutput};
use crate::overview::style;
use crate::system::{END_OF_INPUT, terminal_width};
use crate::table::{self, Column, TableRow};
use crate::text::{list, styled};
use crate::{explanation, model_answer, screen};
use anstyle::Style;
use astromesh_client::answer_stream::StreamedAnswer;
use astromesh_client::client::{DaemonAnswer, DaemonClient, StreamAnswer};
use astromesh_client::error::ClientError;
use astromesh_client::member_views;
use astromesh_core::agent::FILE_SUFFIX;
use astromesh_core::api::{
    AGENT_SERVER_HEADER, AgentList, AgentStatus, Carrier, ROUTED_TO_HEADER, RunAnswer, RunRequest,
    UnavailableAgent, Withheld,
};
use astromesh_core::mesh_summary::{by_number, count};
use astromesh_core::text::{excerpt, one_line, printable};
use astromesh_core::text_file;
use maia::Url;
use percent_encoding::percent_decode;
use std::collections::BTreeSet;
use std::io::{self, IsTerminal, Read, Write};

/// The built-in agent.
const ECHO: &str = "echo";

/// Shows all agents and the nodes that host them.
///
/// # Errors
/// If the daemon does not respond, or returns an error.
pub(crate) async fn show_all(
    daemon: &DaemonClient,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    let body = daemon.agents().await?;
    let agents = body.parse()?;
    if json {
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

/// Returns the query, from standard input if it is `-`.
///
/// # Errors
/// If standard input cannot be read, or has no text.
pub(crate) fn query(run: &RunOptions) -> Result<String, CommandError> {
    let words = &run.query;
    if words.is_empty() && io::stdin().is_terminal() {
        return Err(CommandError::Setting {
            name: "run",
            why: format!(
                "the query is missing: astromeshctl run {} \"hello\"",
                one_line(&run.agent)
            ),
        });
    }
    if !words.is_empty() && words.iter().all(|word| word != "-") {
        return Ok(words.join(" "));
    }
    let input = standard_input()?;
    let words = words.iter().map(|word| match word.as_str() {
        "-" => input.as_str(),
        word => word,
    });
    let words: Vec<&str> = words.collect();
    Ok(match words.is_empty() {
        true => input,
        false => words.join(" "),
    })
}

fn standard_input() -> Result<String, CommandError> {
    let mut stdin = io::stdin();
    if stdin.is_terminal() {
        // If stderr is closed, nobody reads this.
        let _ = writeln!(io::stderr(), "Type the query, then {END_OF_INPUT}");
    }
    let mut bytes = Vec::new();
    let read = stdin
        .read_to_end(&mut bytes)
        .map_err(|error| error.to_string());
    let text = read.and_then(|_| {
        let text = text_file::decode(&bytes).ok_or("expected text in UTF-8")?;
        match text.trim_end() {
            "" => Err("it is empty: pipe the query into this command".to_owned()),
            query => Ok(query.to_owned()),
        }
    });
    text.map_err(|why| CommandError::Setting {
        name: "standard input",
        why,
    })
}

/// Runs an agent, or asks a model if there is no such agent. The conversation goes on with the next call.
///
/// # Errors
/// If the daemon does not respond, no available node hosts the agent, or the run fails.
pub(crate) async fn ask(
    query: String,
    conversation: &mut Conversation,
    daemon: &DaemonClient,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    if !conversation.messages.is_empty() {
        return model_answer::ask(&query, conversation, daemon, json).await;
    }

    // The agent's own server gets the request as it is, and may stream in a form that programs behind a pipe do not expect.
    let is_live = !json && screen::is_live();
    let request = RunRequest {
        query: query.clone(),
        session_id: conversation.session.clone(),
        context: None,
        stream: is_live,
    };
    let answer = daemon.run_agent(&conversation.agent, &request).await?;
    let headers = match &answer {
        StreamAnswer::Events(headers, _) => headers.clone(),
        StreamAnswer::Whole(answer) => answer.headers.clone(),
    };
    let explanation = explanation::render(&headers);
    let ran_by = headers.get(ROUTED_TO_HEADER);
    let server = headers.get(AGENT_SERVER_HEADER);
    let mut result = match answer {
        StreamAnswer::Events(_, events) => screen::read(*events, true).await,
        StreamAnswer::Whole(answer) => read_whole(answer, daemon, json),
    };
    if let (Some(server), Err(CommandError::Client(ClientError::Refused { status, detail, .. }))) =
        (server, &result)
    {
        result = Err(CommandError::Client(ClientError::Agent {
            server: one_line(&String::from_utf8_lossy(server.as_bytes())),
            status: *status,
            detail: detail.clone(),
        }));
    }
    if let Err(CommandError::Client(ClientError::Refused {
        status: 404,
        detail,
        ..
    })) = &mut result
    {
        let no_model = match model_answer::ask(&query, conversation, daemon, json).await {
            // Without this service, a node has no models.
            Err(CommandError::Client(ClientError::Refused {
                status: 404 | 403,
                detail,
                ..
            })) => detail,
            answer => return answer,
        };
        let errors = errors_elsewhere(&conversation.agent, daemon).await;
        *detail += &match errors.is_empty() {
            true => format!(
                ", and there is no such model: {no_model} (astromeshctl pull MODEL gets one)"
            ),
            false => errors,
        };
    }
    let (answer, mut remarks) = match (result, explanation) {
        (Ok(answer), explanation) => (answer, Vec::from_iter(explanation)),
        (Err(failure), Some(explanation)) => {
            let outcome = CommandOutput::from(failure);
            let reason = outcome.remark.clone().unwrap_or_default();
            return Ok(outcome.remarking(format!("{explanation}\n{reason}")));
        }
        (Err(failure), None) => return Err(failure),
    };
    let mut run = answer.run.unwrap_or_default();
    if let Some(node) = ran_by.filter(|_| run.node.is_empty()) {
        let node = percent_decode(node.as_bytes()).decode_utf8_lossy();
        run.node = node.into_owned();
    }
    if !run.session_id.is_empty() {
        conversation.session = Some(run.session_id.clone());
    }
    remarks.extend(run.steps.iter().filter_map(screen::tool_step));
    remarks.push(run_summary(&run));
    let output = CommandOutput {
        answer: answer.text,
        ..CommandOutput::silent()
    };
    Ok(output.remarking(remarks.join("\n")))
}

/// Reads a response that is no stream.
fn read_whole(
    answer: DaemonAnswer,
    daemon: &DaemonClient,
    as_json: bool,
) -> Result<StreamedAnswer, CommandError> {
    let body = daemon.success(answer)?;
    let run: RunAnswer = daemon.read(&body)?;
    let text = match as_json {
        true => daemon.text(&body)?,
        false => printable(&run.answer),
    };
    Ok(StreamedAnswer {
        text: Some(text),
        run: Some(run),
        ..StreamedAnswer::default()
    })
}

/// Returns the errors in the files of an agent on other nodes. The daemon only names those on its own.
async fn errors_elsewhere(agent: &str, daemon: &DaemonClient) -> String {
    let Some((node, views)) = member_views::ask_nodes(daemon).await else {
        return String::new();
    };
    let errors = member_views::rejected_files(&views, &node).into_iter();
    let errors = errors.filter(|(name, _)| name == agent);
    errors
        .map(|(_, error)| format!("; {}", excerpt(&error)))
        .collect()
}

/// Says who ran it, with what is known of the run.
fn run_summary(answer: &RunAnswer) -> String {
    let part = |name: &str, value: &str| {
        (!value.is_empty()).then(|| format!("{name} {}", one_line(value)))
    };
    let tokens = answer.usage.total_tokens;
    let parts = [
        part("model", &answer.model),
        part("session", &answer.session_id),
        (!answer.model.is_empty()).then(|| count(tokens, "token")),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    let node = one_line(&answer.node);
    match parts.is_empty() {
        true => format!("{node} ran it"),
        false => format!("{node} ran it ({})", parts.join(", ")),
    }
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
