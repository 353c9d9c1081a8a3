//! Agents for chat programs, which know only models: `POST /v1/chat/completions` with the model `agent/NAME` runs an agent.
//!
//! The last message of the user is the query, and the messages before it are the context of the run. Both can contain pictures.
//! If that message has an answer already, the query asks for the rest of the answer.

mod completion;

use crate::run::outcome::with_run_headers;
use crate::run::question::{self, is_text};
use crate::run::run_request;
use crate::sessions::chat_user;
use crate::{Agents, MAX_BODY};
use astromesh_core::http::response::Response;
use astromesh_core::json_tree;
use astromesh_core::model_api::chat_completions::parse_text;
use astromesh_core::text::excerpt;
use astromesh_models::{ApiFormat, FORM_FIELDS, is_form};
use completion::ChatCompletion;
use hyper::StatusCode;
use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use maia::Label;
use serde::Deserialize;
use serde_json::{Map, Value, json as value};
use std::sync::Arc;

/// The field of a chat and of a run that prescribes the form of the answer.
const RESPONSE_FORMAT: &str = "response_format";

#[derive(Deserialize)]
struct ChatRequest {
    messages: Vec<Value>,
    stream: Option<bool>,
    #[serde(default)]
    stream_options: Value,
    #[serde(default)]
    user: Value,
    #[serde(default)]
    safety_identifier: Value,
    #[serde(flatten)]
    others: Map<String, Value>,
}

/// What a chat asks for.
#[derive(Debug)]
struct Chat {
    /// The body of the run.
    run: Value,
    is_stream: bool,
    /// Whether a stream ends with the number of tokens.
    has_usage: bool,
    /// The field `user` as JSON.
    user: String,
    /// The field that replaces `user` in OpenAI's API, as JSON.
    safety_identifier: String,
}

impl Agents {
    /// Runs the agent `name` for a chat program that sent a request with this header and body. `client` is its address.
    pub async fn chat(
        self: &Arc<Self>,
        client: Option<&HeaderValue>,
        name: &str,
        head: Parts,
        body: &[u8],
    ) -> Response {
        let error = |status, message: &str| ApiFormat::OpenAi.error(status, message);
        let Ok(agent) = Label::new(name) else {
            return error(
                StatusCode::NOT_FOUND,
                &format!("no node has an agent {:?}", excerpt(name)),
            );
        };
        let Chat {
            run,
            is_stream,
            has_usage,
            user,
            safety_identifier,
        } = match read(body) {
            Ok(chat) => chat,
            Err(reason) => return error(StatusCode::BAD_REQUEST, &reason),
        };
        let completion = ChatCompletion::new(agent.clone(), is_stream, has_usage);
        if run["query"].as_str().is_some_and(is_background_task) {
            return completion.nothing();
        }
        let mut request = run_request::for_agent(head, &agent, into_body(run));
        chat_user::write(request.headers_mut(), &user, &safety_identifier);
        let (reader, response) = self.begin_run(client, &agent, request).await;
        let headers = response.headers().clone();
        with_run_headers(completion.translate(reader, response).await, headers)
    }
}

/// Writes the body of a run. Its tree takes many times the memory, and must not wait with the run.
fn into_body(mut run: Value) -> String {
    let mut text = run.to_string();
    if text.len() > MAX_BODY.bytes
        && let Some(context) = run.get_mut("context")
    {
        leave_out_oldest(context, text.len() - MAX_BODY.bytes);
        text = run.to_string();
    }
    text.shrink_to_fit();
    text
}

fn read(body: &[u8]) -> Result<Chat, String> {
    let request: ChatRequest =
        json_tree::parse_lossy(body).map_err(|error| format!("expected a chat: {error}"))?;
    let mut messages = request.messages;
    let query = take_query(&mut messages)?;
    let is_stream = request.stream.unwrap_or_default();
    let mut run = value!({"query": query, "stream": is_stream});
    if let Some(form) = form(request.others)? {
        run[RESPONSE_FORMAT] = form;
    }
    if !messages.is_empty() {
        run["context"]["conversation"] = Value::Array(messages);
    }
    Ok(Chat {
        run,
        is_stream,
        has_usage: request.stream_options["include_usage"] == true,
        user: request.user.to_string(),
        safety_identifier: request.safety_identifier.to_string(),
    })
}

/// Returns the query of a chat, and leaves its context in `messages`.
fn take_query(messages: &mut Vec<Value>) -> Result<Value, String> {
    let is_of_user = |message: &Value| message["role"] == "user";
    let last = messages.iter().rposition(is_of_user);
    let last = last.ok_or("messages: expected one of the role user")?;
    if messages[last..].iter().any(is_answer) {
        return Ok(question::CONTINUE.into());
    }
    let mut query = messages[last]["content"].take();
    if let Value::Array(parts) = &mut query {
        // Chat programs may add parts without content.
        parts.retain(|part| is_text(part) || part["type"] != "text");
        if parts.iter().all(is_text) {
            query = question::text(parts).into();
        }
    }
    if !query.is_array() && query.as_str().is_none_or(str::is_empty) {
        return Err("messages: expected text in the last one of the user".to_owned());
    }
    for message in messages.split_off(last) {
        if message["role"] == "system" || message["role"] == "developer" {
            messages.push(message);
        }
    }
    Ok(query)
}

/// Whether a message has an earlier answer of the assistant. Chat programs may send an empty message for the answer to come, and other
/// programs prefill it with a bracket to get JSON.
fn is_answer(message: &Value) -> bool {
    if message["role"] != "assistant" {
        return false;
    }
    let text = parse_text(message.get("content"));
    !matches!(
        text.trim().trim_start_matches("```json").trim(),
        "" | "{" | "["
    )
}

/// The form of the answer that the client prescribes. Fails if agents do not support it, because the client could read no other form.
fn form(mut fields: Map<String, Value>) -> Result<Option<Value>, String> {
    let choice = fields.get("tool_choice").unwrap_or(&Value::Null);
    if choice == "required" || choice["type"] == "function" {
        return Err(format!(
            "tool_choice: an agent calls only its own tools; prescribe the form of its answer with {RESPONSE_FORMAT}"
        ));
    }
    fields.retain(|name, value| FORM_FIELDS.contains(&name.as_str()) && is_form(value));
    let form = fields.remove(RESPONSE_FORMAT);
    match fields.keys().next() {
        Some(name) => Err(format!(
            "{name}: an agent knows only {RESPONSE_FORMAT} for the form of its answer"
        )),
        None => Ok(form),
    }
}

/// Whether Open WebUI asks for a title, tags, search queries or the like. It does so around each question and repeats the
/// conversation, so an agent would act again. (`backend/open_webui/config.py` in https://github.com/open-webui/open-webui)
fn is_background_task(query: &str) -> bool {
    let task = query.strip_prefix("### Task:");
    let parts = task.and_then(|task| task.split_once("<chat_history>"));
    // Questions about documents begin alike, and their documents can contain anything.
    parts.is_some_and(|(instructions, _)| !instructions.contains("<context>"))
}

/// Leaves out the oldest pictures and files of a conversation, until it is shorter by so many bytes. Chat programs send all of them with
/// each question, so without this they could ask no more after a few photos.
fn leave_out_oldest(conversation: &mut Value, mut excess: usize) {
    question::for_each_attachment(conversation, &mut |part| {
        if excess > 0 {
            let note = value!({"type": "text", "text": question::TOO_MANY});
            let length = |part: &Value| part.to_string().len();
            excess = (excess + length(&note)).saturating_sub(length(part));
            *part = note;
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_message_of_the_user_is_the_query() {
        let user = |content: Value| value!({"role": "user", "content": content});
        let answer = value!({"role": "assistant", "content": "hi"});
        let parts = value!([{"type": "text", "text": "a"}, {"type": "image_url"}, {"type": "text", "text": "b"}]);
        for (messages, expected) in [
            (
                value!([user("a".into())]),
                value!({"query": "a", "stream": false}),
            ),
            (
                value!([user(parts.clone())]),
                value!({"query": parts, "stream": false}),
            ),
            (
                value!([user("a".into()), answer, user("b".into())]),
                value!({"query": "b", "stream": false, "context": {"conversation": [user("a".into()), answer]}}),
            ),
        ] {
            let body = value!({ "messages": messages }).to_string();
            let chat = read(body.as_bytes()).expect("a chat");
            assert_eq!(
                (chat.run, chat.is_stream, chat.has_usage),
                (expected, false, false)
            );
        }
        let null = r#"{"messages":[{"role":"user","content":"a"}],"stream":null}"#;
        assert!(read(null.as_bytes()).is_ok_and(|chat| !chat.is_stream));
        for bad in [
            "{}",
            "7",
            r#"{"messages":[]}"#,
            r#"{"messages":[{"role":"user"}]}"#,
        ] {
            read(bad.as_bytes()).expect_err(bad);
        }
    }

    #[test]
    fn a_prefill_for_json_keeps_the_question_as_the_query() {
        for (last, expected) in [
            ("{", "order"),
            (" [\n", "order"),
            ("```json", "order"),
            ("```json\n{", "order"),
            ("{}", question::CONTINUE),
            ("{\"closed\":", question::CONTINUE),
            ("✅", question::CONTINUE),
        ] {
            let mut messages = vec![
                value!({"role": "user", "content": "order"}),
                value!({"role": "assistant", "content": last}),
            ];
            assert_eq!(take_query(&mut messages), Ok(expected.into()), "{last}");
        }
    }

    #[test]
    fn a_form_is_passed_on_or_rejected_by_its_name() {
        let form = value!({"type": "json_object"});
        for (field, value, expected) in [
            (RESPONSE_FORMAT, form.clone(), Ok(Some(form))),
            (RESPONSE_FORMAT, value!({"type": "text"}), Ok(None)),
            ("grammar", value!(""), Ok(None)),
            ("guided_json", value!({}), Err("guided_json")),
            ("tool_choice", value!("auto"), Ok(None)),
            ("tool_choice", value!("required"), Err("tool_choice")),
        ] {
            let messages = value!([{"role": "user", "content": "a"}]);
            let body = value!({"messages": messages, field: value}).to_string();
            let run = read(body.as_bytes()).map(|chat| chat.run.get(RESPONSE_FORMAT).cloned());
            let found = run.as_ref().map_err(|reason| reason.split_once(':'));
            let found = found.map_err(|parts| parts.map_or("", |(name, _)| name));
            assert_eq!(found.cloned(), expected, "{body}");
        }
    }
}
