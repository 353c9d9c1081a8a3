//! The command `run` without a query, on a terminal: one question after the other, until Ctrl-D or `/bye`.

use crate::commands::run::conversation::Conversation;
use crate::commands::run::{agent, screen};
use crate::output::{CommandError, CommandOutput, CommandResult, print_output};
use astromesh_client::client::DaemonClient;
use astromesh_core::api::is_same_model;
use astromesh_core::text::suggest::did_you_mean;
use std::io::{self, BufRead, IsTerminal, Write};
use tokio::signal::ctrl_c;
use tokio::task::spawn_blocking;

/// Whether somebody sits at a terminal and has not asked anything yet.
pub(super) fn is_wanted(query: &[String], json: bool) -> bool {
    query.is_empty() && !json && screen::is_live() && io::stdin().is_terminal()
}

/// Answers questions until the end of the input. A failed answer is reported, and the next question can be asked.
///
/// # Errors
/// If there is no such agent or model, or the terminal cannot be read.
pub(super) async fn hold(
    mut conversation: Conversation,
    explain: bool,
    daemon: &DaemonClient,
) -> CommandResult {
    if let Some(why) = missing(&conversation.agent, daemon).await {
        return Err(CommandError::Failed { why });
    }
    // If stderr is closed, nobody reads this.
    let _ = writeln!(io::stderr(), "/bye ends the conversation");
    while let Some(query) = next_question().await? {
        let daemon = daemon.with_new_deadline().with_explanations(explain);
        let answer = agent::ask(query, &mut conversation, &daemon, false);
        tokio::select! {
            answer = answer => {
                print_output(&answer.unwrap_or_else(CommandOutput::from));
            }
            // Only the answer ends.
            _ = ctrl_c() => end_line(),
        }
    }
    Ok(CommandOutput::silent())
}

/// Says that no agent and no model has this name. `None` if one has, or may have: the first question then finds out.
async fn missing(name: &str, daemon: &DaemonClient) -> Option<String> {
    let agents = daemon.agents().await.ok()?.parse().ok()?;
    let mut known = agent::names(&agents);
    if known.contains(&name) {
        return None;
    }
    let models = daemon.models().await.ok()?.parse().ok()?;
    let is_meant = |model: &str| {
        // Some services take variants that they do not list, such as `NAME:nitro`.
        is_same_model(model, name) || name.rsplit_once(':').is_some_and(|(it, _)| it == model)
    };
    let has_prefix = models.prefixes.iter().any(|it| name.starts_with(it));
    if has_prefix || models.data.iter().any(|it| is_meant(&it.id)) {
        return None;
    }
    if models.incomplete && !has_only_own_models(daemon).await {
        return None;
    }
    if let Some(advice) = agent::stopped_server(name, daemon).await {
        return Some(format!("no provider has a model {name:?}; {advice}"));
    }
    known.extend(models.data.iter().map(|model| model.id.as_str()));
    let (suggestion, advice) = (did_you_mean(name, &known), agent::WHERE_NAMES_ARE);
    Some(format!(
        "there is no agent or model {name:?}{suggestion}\n{advice}"
    ))
}

/// Whether the list of models is incomplete only because the node has not found its mesh, as on a laptop that is away.
async fn has_only_own_models(daemon: &DaemonClient) -> bool {
    let mesh = daemon.status().await.ok().and_then(|it| it.status.mesh);
    if mesh.is_none_or(|mesh| mesh.joined) {
        return false;
    }
    match &daemon.servers_or_empty().await.nodes[..] {
        [own] => own.models.iter().all(|server| !server.incomplete),
        _ => false,
    }
}

/// Reads a question: a line, or several between `"""`. `None` at the end of the conversation.
async fn next_question() -> Result<Option<String>, CommandError> {
    const QUOTES: &str = "\"\"\"";
    let (mut text, mut prompt) = (String::new(), ">>> ");
    loop {
        let line = tokio::select! {
            line = spawn_blocking(move || read_line(prompt)) => line.expect("reading does not panic"),
            _ = ctrl_c() => Ok(String::new()),
        };
        let line = line.map_err(|error| CommandError::Setting {
            name: "standard input",
            why: error.to_string(),
        })?;
        if line.is_empty() {
            end_line();
            return Ok(None);
        }
        text += &line;
        let query = match text.trim().strip_prefix(QUOTES) {
            Some(lines) => lines.strip_suffix(QUOTES),
            None => Some(text.trim()),
        };
        match query {
            Some("/bye" | "/exit") => return Ok(None),
            Some("") => text.clear(),
            Some(query) => return Ok(Some(query.to_owned())),
            None => prompt = "... ",
        }
    }
}

/// Returns a line with its end, or nothing at the end of the input.
fn read_line(prompt: &str) -> io::Result<String> {
    let mut stdout = io::stdout();
    write!(stdout, "{prompt}")?;
    stdout.flush()?;
    let mut line = Vec::new();
    io::stdin().lock().read_until(b'\n', &mut line)?;
    Ok(String::from_utf8_lossy(&line).into_owned())
}

/// What the terminal shows next begins a line.
fn end_line() {
    // If the terminal is closed, nobody sees this.
    let _ = writeln!(io::stdout());
}
