//! The command `run` with the name of an agent.

use crate::commands::run::conversation::Conversation;
use crate::commands::run::{explanation, model, screen};
use crate::output::{CommandError, CommandOutput, CommandResult};
use astromesh_client::answer_stream::StreamedAnswer;
use astromesh_client::client::{DaemonClient, QueryResponse, Response};
use astromesh_client::error::ClientError;
use astromesh_core::api::{
    AGENT_SERVER_HEADER, AgentList, ROUTED_TO_HEADER, RunAnswer, RunRequest,
};
use astromesh_core::runs::body::BodyFormat;
use astromesh_core::runs::judge::Verdict;
use astromesh_core::text::words::count;
use astromesh_core::text::{excerpt, one_line, printable};
use percent_encoding::percent_decode;
use serde::de::IgnoredAny;
use std::fmt::Write;

/// What to do after a name that is neither an agent nor a model.
pub(super) const WHERE_NAMES_ARE: &str = "astromeshctl agents and astromeshctl models list the names, and astromeshctl pull MODEL downloads a model";

/// Runs an agent, or asks a model if no agent has the name. The conversation goes on with the next call.
///
/// # Errors
/// If the daemon does not respond, no available node hosts the agent, or the run fails.
pub(super) async fn ask(
    query: String,
    conversation: &mut Conversation,
    daemon: &DaemonClient,
    json: bool,
) -> CommandResult {
    if !conversation.messages.is_empty() {
        return model::ask(&query, conversation, daemon, json).await;
    }
    // A node logs each request that a token does not permit.
    let mut no_model = None;
    if conversation.session.is_none() && !may_run_agents(daemon).await {
        let answer = model::ask(&query, conversation, daemon, json).await;
        no_model = why_no_model(&answer);
        if no_model.is_none() {
            return answer;
        }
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
        QueryResponse::Events(headers, _) => headers.clone(),
        QueryResponse::Whole(answer) => answer.headers.clone(),
    };
    let explanation = explanation::render(&headers);
    let ran_by = headers.get(ROUTED_TO_HEADER);
    let server = headers.get(AGENT_SERVER_HEADER);
    let mut result = match answer {
        QueryResponse::Events(_, events) => screen::read(*events, true).await,
        QueryResponse::Whole(answer) => read_whole(answer, daemon, json),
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
        status: 403,
        detail,
        ..
    })) = &mut result
        && let Some(no_model) = no_model.as_ref().filter(|text| *text != detail)
    {
        *detail = format!("{no_model}\nas an agent: {detail}");
    }
    if let Err(CommandError::Client(ClientError::Refused {
        status: 404,
        detail,
        ..
    })) = &mut result
    {
        let no_model = match no_model {
            Some(message) => message,
            None => {
                let answer = model::ask(&query, conversation, daemon, json).await;
                let Some(message) = why_no_model(&answer) else {
                    return answer;
                };
                message
            }
        };
        if stopped_server(&conversation.agent, daemon).await.is_some() {
            // The name is right, and the node has said which server to start.
            *detail = no_model;
        } else {
            let errors = errors_elsewhere(&conversation.agent, detail, daemon).await;
            *detail += &match errors.is_empty() {
                true => format!("\n{no_model}\n{WHERE_NAMES_ARE}"),
                false => errors,
            };
        }
    }
    let (answer, mut remarks) = match result {
        Ok(answer) => (answer, Vec::from_iter(explanation)),
        Err(failure) => return explanation::failed(explanation, failure),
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
    let incomplete = |reason| format!("the answer is incomplete (finish_reason {reason})");
    remarks.extend(run.incomplete_reason().map(incomplete));
    remarks.push(run_summary(&run));
    let output = CommandOutput {
        answer: answer.text,
        ..CommandOutput::silent()
    };
    Ok(output.remarking(remarks.join("\n")))
}

/// Says which server to start, if a server that had the `model` has stopped.
pub(super) async fn stopped_server(model: &str, daemon: &DaemonClient) -> Option<String> {
    let nodes = daemon.servers_or_empty().await.nodes;
    let advice = nodes
        .iter()
        .find_map(|node| node.stopped_server_advice(model))?;
    Some(one_line(&advice))
}

/// The names of all agents in a list, even if they cannot run now.
pub(super) fn names(agents: &AgentList) -> Vec<&str> {
    let unusable = agents.withheld.iter().chain(&agents.rejected_files);
    let mut names: Vec<&str> = unusable.map(|agent| agent.name.as_str()).collect();
    names.extend(agents.unavailable.iter().map(|agent| agent.name.as_str()));
    names.extend(agents.agents.iter().map(|agent| agent.name.as_str()));
    names
}

/// Whether the token permits agents, as far as the node says.
async fn may_run_agents(daemon: &DaemonClient) -> bool {
    !matches!(
        daemon.agents().await,
        Err(ClientError::Refused { status: 403, .. })
    )
}

/// The message of the node, if it has no such model, or the token permits none.
fn why_no_model(answer: &CommandResult) -> Option<String> {
    match answer {
        Err(CommandError::Client(ClientError::Refused {
            status: 404 | 403,
            detail,
            ..
        })) => Some(detail.clone()),
        _ => None,
    }
}

/// Reads a response that has arrived whole.
fn read_whole(
    answer: Response,
    daemon: &DaemonClient,
    as_json: bool,
) -> Result<StreamedAnswer, CommandError> {
    // The server of an agent chooses its status and its format. Without this header, the response is not from a node.
    let is_of_agent = answer.headers.contains_key(ROUTED_TO_HEADER);
    let format = BodyFormat::of(&answer.headers, &answer.body);
    let body = match answer.status {
        200..=299 if is_of_agent => answer.body,
        _ => daemon.success(answer)?,
    };
    let run = match format.judge(&body) {
        Verdict::Answer(json) => RunAnswer::find(&json),
        Verdict::Failure(failure) if is_of_agent => {
            return Err(ClientError::StreamFailed(excerpt(&failure.reason)).into());
        }
        Verdict::Failure(_) | Verdict::UnknownForm(_) => None,
    };
    let run = match run {
        Some(run) => run,
        None if is_of_agent => RunAnswer {
            answer: daemon.text(&body)?,
            ..RunAnswer::default()
        },
        None => daemon.read(&body)?,
    };
    let text = match as_json {
        true if serde_json::from_slice::<IgnoredAny>(&body).is_ok() => daemon.text(&body)?,
        true => serde_json::json!(run).to_string(),
        false => printable(&run.answer),
    };
    Ok(StreamedAnswer {
        text: Some(text),
        run: Some(run),
        ..StreamedAnswer::default()
    })
}

/// Returns the errors in the files of an agent on all nodes, unless the daemon's `message` has them: it names those on its own.
async fn errors_elsewhere(agent: &str, message: &str, daemon: &DaemonClient) -> String {
    let mut errors = String::new();
    for node in daemon.servers_or_empty().await.nodes {
        for file in &node.rejected.agent_files {
            let error = excerpt(&file.reason);
            if file.name == agent && !message.contains(&error) {
                write!(errors, "; on {}: {error}", one_line(&node.node))
                    .expect("writing to a string never fails");
            }
        }
    }
    errors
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
