//! The command `run` with the name of a model.

use crate::commands::run::conversation::Conversation;
use crate::commands::run::{explanation, screen};
use crate::output::{CommandError, CommandOutput, CommandResult};
use astromesh_client::answer_stream::StreamedAnswer;
use astromesh_client::client::{DaemonClient, QueryResponse};
use astromesh_core::api::{INFERENCE_NODE_HEADER, ROUTED_TO_HEADER};
use astromesh_core::text::{one_line, printable};
use http::HeaderMap;
use percent_encoding::percent_decode;
use serde_json::{Value, json};
use std::borrow::Cow;
use tokio::time::Instant;

/// Asks a model. The question and the answer are added to the conversation.
///
/// # Errors
/// If the daemon does not respond, or returns an error, or the answer ends before it is complete.
pub(super) async fn ask(
    query: &str,
    conversation: &mut Conversation,
    daemon: &DaemonClient,
    as_json: bool,
) -> CommandResult {
    let mut messages = conversation.messages.clone();
    messages.push(json!({"role": "user", "content": query}));

    let start = Instant::now();
    let answer = daemon
        .chat(&conversation.agent, &messages, !as_json)
        .await?;
    let is_model = match &answer {
        QueryResponse::Whole(answer) => !matches!(answer.status, 404 | 403),
        QueryResponse::Events(..) => true,
    };
    if is_model && conversation.session.is_some() {
        return Err(CommandError::Setting {
            name: "--session",
            why: format!(
                "{} is a model, and only agents have sessions",
                conversation.agent
            ),
        });
    }
    let (headers, result) = match answer {
        QueryResponse::Events(headers, events) => (headers, screen::read(*events, false).await),
        QueryResponse::Whole(answer) => {
            let headers = answer.headers.clone();
            let body = daemon.success(answer).map_err(CommandError::from);
            (
                headers,
                body.and_then(|body| read_whole(&body, daemon, as_json)),
            )
        }
    };
    // The caller tells a missing model from other errors.
    let explanation = explanation::render(&headers).filter(|_| is_model);
    let answer = match result {
        Ok(answer) => answer,
        Err(failure) => return explanation::failed(explanation, failure),
    };
    messages.push(json!({"role": "assistant", "content": answer.original}));
    conversation.messages = messages;
    let model = answer.model.as_deref().unwrap_or(&conversation.agent);
    let summary = format!(
        "{}{}, {:.1} s",
        one_line(model),
        place(&headers, &answer.continued_by),
        start.elapsed().as_secs_f64()
    );
    let output = CommandOutput {
        answer: answer.text,
        ..CommandOutput::silent()
    };
    let remarks: Vec<_> = explanation.into_iter().chain([summary]).collect();
    Ok(output.remarking(remarks.join("\n")))
}

/// Reads the answer of a server that does not stream.
fn read_whole(
    body: &[u8],
    daemon: &DaemonClient,
    as_json: bool,
) -> Result<StreamedAnswer, CommandError> {
    let answer = daemon.read::<Value>(body);
    let model = answer
        .as_ref()
        .ok()
        .and_then(|it| it.get("model")?.as_str());
    let model = model.filter(|model| !model.is_empty()).map(str::to_owned);
    let (text, original) = match as_json {
        true => (daemon.text(body)?, String::new()),
        false => {
            let answer = answer?;
            let text = answer.pointer("/choices/0/message/content");
            let text = text.and_then(Value::as_str);
            let text =
                text.ok_or_else(|| daemon.unexpected_response("expected the answer of a model"))?;
            (printable(text), text.to_owned())
        }
    };
    Ok(StreamedAnswer {
        text: Some(text),
        original,
        model,
        ..StreamedAnswer::default()
    })
}

/// Names the node that answered, and the servers that continued the answer: ` on desk and mini/ollama`.
fn place(headers: &HeaderMap, continued_by: &[String]) -> String {
    let node = headers.get(INFERENCE_NODE_HEADER);
    let node = node.or_else(|| headers.get(ROUTED_TO_HEADER));
    let node = node.map(|node| percent_decode(node.as_bytes()).decode_utf8_lossy());
    let node = node.map(Cow::into_owned);
    let names = node.iter().chain(continued_by).map(|name| one_line(name));
    match names.collect::<Vec<_>>().join(" and ") {
        // A node that keeps a silent stream alive sends the headers before it knows who will answer.
        unknown if unknown.is_empty() => unknown,
        names => format!(" on {names}"),
    }
}
