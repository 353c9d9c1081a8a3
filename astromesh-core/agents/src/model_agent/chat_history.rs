//! The earlier messages of a chat, as turns like those of a session.
//!
//! Chat programs send roles in any order. Strict chat templates accept one system message, then
//! the user and the assistant in alternation, and no calls of tools that the request lacks.

use crate::model_agent::model_answer::parse_text;
use crate::run::history_message::HistoryMessage;
use crate::run::question::{self, Question};
use crate::run::run_request::RunBody;
use crate::sessions::turn_list::Turn;
use astromesh_core::json_tree;
use serde_json::Value;
use std::mem::take;

/// The message of the user before a greeting of the assistant.
const OPENING: &str = "[The conversation begins.]";

/// Takes the turns and the question out of the run of a chat. `None` without earlier messages.
pub(super) fn take_chat(body: &mut RunBody) -> Option<(Vec<Turn>, Question)> {
    let context = body.request.context.as_deref()?;
    let mut context: Value = json_tree::parse(context.get().as_bytes()).ok()?;
    let attachments = question::replace_attachments(&mut context);
    let mut turns = Vec::new();
    let (mut system, mut user, mut assistant) = (String::new(), String::new(), String::new());
    for message in context["conversation"].as_array()? {
        let text = to_text(message);
        if text.is_empty() {
            continue;
        }
        match message["role"].as_str() {
            Some("system" | "developer") => add_paragraph(&mut system, &text),
            Some("assistant" | "tool" | "function") => add_paragraph(&mut assistant, &text),
            _ => {
                turns.extend(take_turn(&mut user, &mut assistant));
                add_paragraph(&mut user, &text);
            }
        }
    }
    turns.extend(take_turn(&mut user, &mut assistant));
    body.request.context = None;
    let mut question = Question::new(&body.request, take(&mut body.parts));
    question.set_earlier(attachments);
    question.instructions = system;
    question.unanswered = user;
    Some((turns, question))
}

/// Ends the turn, if the assistant has answered.
fn take_turn(user: &mut String, assistant: &mut String) -> Option<Turn> {
    if assistant.is_empty() {
        return None;
    }
    if user.is_empty() {
        user.push_str(OPENING);
    }
    Some(vec![
        HistoryMessage::text("user", &take(user)),
        HistoryMessage::text("assistant", &take(assistant)),
    ])
}

/// All that a message says, with its calls of the client's tools.
fn to_text(message: &Value) -> String {
    let mut text = String::new();
    add_paragraph(&mut text, &content_text(&message["content"]));
    add_paragraph(&mut text, &parse_text(message.get("refusal")));
    let calls = message["tool_calls"].as_array().into_iter().flatten();
    let calls = calls.map(|call| call.get("function").unwrap_or(call));
    for call in calls.chain([&message["function_call"]]) {
        if let Some(name) = call["name"].as_str() {
            let arguments = content_text(&call["arguments"]);
            add_paragraph(
                &mut text,
                &format!("[Call of the tool {name}: {arguments}]"),
            );
        } else if !call.is_null() {
            add_paragraph(&mut text, &format!("[Call of a tool: {call}]"));
        }
    }
    match (message["role"].as_str(), message["name"].as_str()) {
        (Some("tool" | "function"), _) => format!("[Result of the tool: {text}]"),
        // Several people can take part in a chat.
        (Some("user"), Some(name)) if !name.is_empty() => format!("{name}: {text}"),
        _ => text,
    }
}

/// Content of an unknown form stays JSON.
fn content_text(content: &Value) -> String {
    match content {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(parts) => Vec::from_iter(parts.iter().map(content_text)).join("\n"),
        part if part["type"] == "text" || question::is_text(part) => content_text(&part["text"]),
        other => other.to_string(),
    }
}

/// Appends a paragraph, unless it is blank.
pub(super) fn add_paragraph(text: &mut String, paragraph: &str) {
    if paragraph.trim().is_empty() {
        return;
    }
    if !text.is_empty() {
        text.push_str("\n\n");
    }
    text.push_str(paragraph);
}
