//! Asks for an answer as a stream, and assembles the answer that the server would have sent whole.
//!
//! A whole answer must be complete within the timeout for its first byte. A stream may go on for as long as tokens come.

use crate::json_text::{RawObject, raw};
use astromesh_core::http::{Body, chain};
use astromesh_core::model_api::ModelApi;
use astromesh_core::sse::Parser;
use http_body_util::BodyExt;
use hyper::body::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};
use std::fmt::Display;

/// The fields of a chunk whose text a server repeats, and does not continue.
const REPEATED: [&str; 7] = [
    "role",
    "id",
    "type",
    "format",
    "finish_reason",
    "native_finish_reason",
    "stop_reason",
];

/// The same request for a stream. `None` if the API has no streams.
pub(crate) fn streamed_request(api: ModelApi, body: &[u8]) -> Option<Bytes> {
    let mut body = RawObject::read(body).ok()?;
    match api {
        ModelApi::ChatCompletions | ModelApi::Completions => {
            body.set("stream_options", &json!({ "include_usage": true }));
        }
        ModelApi::Responses => {}
        _ => return None,
    }
    body.set("stream", &true);
    Some(serde_json::to_vec(&body).ok()?.into())
}

/// Why a stream has no answer.
#[derive(Debug)]
pub(crate) enum StreamError {
    /// The server has reported an error, which means this status.
    Reported(u16, Box<RawValue>),
    /// The stream ended before its first event.
    Silent(String),
    /// The stream broke off, or is too long.
    Broken(String),
    /// The stream has a form that cannot be assembled. The server may still send a whole answer.
    Unreadable(String),
}

/// Reads a stream of the API `api`. The answer may have `max_bytes`.
pub(crate) async fn assemble(
    api: ModelApi,
    mut body: Body,
    max_bytes: usize,
) -> Result<Box<RawValue>, StreamError> {
    let (mut parser, mut answer) = (Parser::up_to(max_bytes), Answer::default());
    let (mut has_events, mut reason) = (false, "the answer has broken off".to_owned());
    while let Some(frame) = body.frame().await {
        let data = match frame {
            Ok(frame) => frame.into_data().unwrap_or_default(),
            Err(error) => {
                reason = format!("{reason}: {}", chain(&*error));
                break;
            }
        };
        for event in parser.take(&data).map_err(invalid)? {
            has_events = true;
            match event.data.trim() {
                "" => {}
                "[DONE]" if answer.is_finished() => return Ok(answer.finish(api)),
                "[DONE]" => return Err(invalid("it ends without a finish_reason")),
                event if api == ModelApi::Responses => {
                    if let Some(response) = final_response(event)? {
                        return Ok(response);
                    }
                }
                chunk => answer.add(serde_json::from_str(chunk).map_err(invalid)?)?,
            }
            if answer.bytes > max_bytes {
                let reason = format!("the answer has more than {max_bytes} bytes");
                return Err(StreamError::Broken(reason));
            }
        }
    }
    if answer.is_finished() {
        Ok(answer.finish(api))
    } else if has_events {
        Err(StreamError::Broken(reason))
    } else {
        Err(StreamError::Silent(reason))
    }
}

fn invalid(error: impl Display) -> StreamError {
    StreamError::Unreadable(format!("the answer is not valid: {error}"))
}

fn reported(error: &Value) -> StreamError {
    let code = error["code"].as_u64().and_then(|code| code.try_into().ok());
    let status = match code {
        Some(status @ 400..=599) => status,
        _ if error["type"] == "invalid_request_error" => 400,
        _ => 500,
    };
    StreamError::Reported(status, raw(&json!({ "error": error })))
}

/// The whole response, if this is the last event of a stream of Responses.
fn final_response(text: &str) -> Result<Option<Box<RawValue>>, StreamError> {
    #[derive(Deserialize)]
    struct Event {
        r#type: Option<String>,
        response: Option<Box<RawValue>>,
        error: Option<Value>,
    }
    let event: Event = serde_json::from_str(text).map_err(invalid)?;
    let whole = || serde_json::from_str::<Value>(text).map_err(invalid);
    match (event.r#type.as_deref(), &event.error) {
        (_, Some(error)) => Err(reported(error)),
        (Some("error"), _) => Err(reported(&whole()?)),
        (Some("response.failed"), _) => Err(reported(&whole()?["response"]["error"])),
        (Some("response.completed" | "response.incomplete"), _) => Ok(event.response),
        _ => Ok(None),
    }
}

/// A chat completion or a completion, as far as its chunks have come.
#[derive(Default)]
struct Answer {
    /// The latest value of each field beside the choices.
    fields: Map<String, Value>,
    choices: Vec<Value>,
    /// Whether the last chunk has only the numbers of tokens, which servers send at the end.
    ends_with_usage: bool,
    /// About how long the choices are.
    bytes: usize,
}

impl Answer {
    fn add(&mut self, mut chunk: Map<String, Value>) -> Result<(), StreamError> {
        if let Some(error) = chunk.get("error").filter(|error| !error.is_null()) {
            return Err(reported(error));
        }
        self.ends_with_usage = chunk.get("usage").is_some_and(Value::is_object);
        if let Some(Value::Array(choices)) = chunk.remove("choices") {
            self.ends_with_usage &= choices.is_empty();
            for mut choice in choices.into_iter().filter(Value::is_object) {
                if choice["index"].is_null() {
                    choice["index"] = 0.into();
                }
                self.bytes += add_element(&mut self.choices, choice);
            }
        }
        // OpenAI pads each chunk with this field.
        chunk.remove("obfuscation");
        for (name, value) in chunk {
            if !value.is_null() || !self.fields.contains_key(&name) {
                self.fields.insert(name, value);
            }
        }
        Ok(())
    }

    fn is_finished(&self) -> bool {
        let has_ended = |choice: &Value| choice["finish_reason"].is_string();
        !self.choices.is_empty() && (self.choices.iter().all(has_ended) || self.ends_with_usage)
    }

    fn finish(mut self, api: ModelApi) -> Box<RawValue> {
        self.choices.sort_by_key(|choice| choice["index"].as_u64());
        if api == ModelApi::ChatCompletions {
            let kind = "chat.completion".into();
            self.fields.insert("object".to_owned(), kind);
            for choice in self.choices.iter_mut().filter_map(Value::as_object_mut) {
                let message = message_of(choice.remove("delta"));
                choice.entry("message").or_insert(message);
            }
        }
        let choices = self.choices.into();
        self.fields.insert("choices".to_owned(), choices);
        raw(&self.fields)
    }
}

/// The message that the sum of all deltas stands for.
fn message_of(delta: Option<Value>) -> Value {
    let mut message = delta.filter(Value::is_object).unwrap_or_else(|| json!({}));
    if message["role"].is_null() {
        message["role"] = "assistant".into();
    }
    let calls = message.get_mut("tool_calls").and_then(Value::as_array_mut);
    let calls = calls.into_iter().flatten().filter_map(Value::as_object_mut);
    let has_calls = calls.map(|call| call.remove("index")).count() > 0;
    if message["content"].is_null() || message["content"] == "" {
        let has_other = has_calls || message["refusal"].is_string();
        message["content"] = if has_other { Value::Null } else { "".into() };
    }
    message
}

/// Adds the next part of the field `name`. Returns about how many bytes are new.
fn merge(name: &str, whole: &mut Value, part: Value) -> usize {
    match (whole, part) {
        (_, Value::Null) => 0,
        (Value::Object(whole), Value::Object(part)) => {
            let fields = part.into_iter();
            let added = fields.map(|(name, part)| match whole.get_mut(&name) {
                Some(whole) => merge(&name, whole, part),
                None => name.len() + merge("", whole.entry(name).or_insert(Value::Null), part),
            });
            added.sum()
        }
        (Value::Array(whole), Value::Array(part)) => {
            part.into_iter().map(|it| add_element(whole, it)).sum()
        }
        (Value::String(whole), Value::String(part)) => {
            // Some servers send the name of a function in parts, and others repeat it.
            if REPEATED.contains(&name) && !part.is_empty() || name == "name" && *whole == part {
                *whole = part;
                return 0;
            }
            whole.push_str(&part);
            part.len()
        }
        // Mistral sends thoughts as a list of parts, and then the answer as text.
        (Value::Array(whole), Value::String(text)) if name == "content" => {
            match whole.last_mut().and_then(|last| last.get_mut("text")) {
                Some(last) => merge("text", last, text.into()),
                None => add_element(whole, json!({ "type": "text", "text": text })),
            }
        }
        (whole, part) => {
            let is_new = !whole.is_number();
            *whole = part;
            if is_new { whole.to_string().len() } else { 0 }
        }
    }
}

/// Continues the element of a list that has the same index, or appends a new one. Returns about how many bytes are new.
fn add_element(list: &mut Vec<Value>, part: Value) -> usize {
    // Some servers give all tool calls the index 0, so only their ids tell them apart.
    let id = part["id"].as_str().filter(|id| !id.is_empty());
    let is_same = |element: &&mut Value| {
        let has_other_id = id.is_some_and(|id| element["id"].is_string() && element["id"] != id);
        element["index"] == part["index"] && !has_other_id
    };
    let has_index = part["index"].is_number();
    let same = has_index.then(|| list.iter_mut().rfind(is_same)).flatten();
    if let Some(element) = same {
        return merge("", element, part);
    }
    let bytes = part.to_string().len();
    list.push(part);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use astromesh_core::http::full;

    async fn read(api: ModelApi, events: &[Value], end: &str) -> Result<Value, StreamError> {
        let events = events.iter().map(|event| format!("data: {event}\n\n"));
        let body = full(events.collect::<String>() + end);
        let answer = assemble(api, body, 1_000).await?;
        Ok(serde_json::from_str(answer.get()).expect("JSON"))
    }

    fn chunk(index: u32, delta: Value, end: Option<&str>) -> Value {
        let mut choice = json!({"index": index, "finish_reason": end});
        choice["delta"] = delta;
        json!({"id": "c", "object": "chat.completion.chunk", "choices": [choice], "usage": null})
    }

    #[tokio::test]
    async fn chunks_become_the_whole_chat_completion() {
        let call = |id: &str, name: &str| json!({"index": 0, "id": id, "type": "function", "function": {"name": name, "arguments": "{"}});
        let rest = json!({"tool_calls": [{"index": 0, "function": {"arguments": "}"}}]});
        let events = [
            chunk(
                1,
                json!({"content": "", "tool_calls": [call("a", "f")]}),
                None,
            ),
            chunk(0, json!({"role": "assistant", "reasoning": "h"}), None),
            chunk(
                0,
                json!({"role": "assistant", "reasoning": "m", "content": "ha"}),
                None,
            ),
            chunk(1, rest.clone(), None),
            chunk(1, json!({"tool_calls": [call("b", "g")]}), None),
            chunk(1, rest, Some("tool_calls")),
            chunk(0, json!({"content": "ha"}), Some("stop")),
            json!({"choices": [], "usage": {"total_tokens": 3}}),
        ];
        let call = |id: &str, name: &str| json!({"id": id, "type": "function", "function": {"name": name, "arguments": "{}"}});
        let text = json!({"role": "assistant", "reasoning": "hm", "content": "haha"});
        let calls = json!({"role": "assistant", "content": null, "tool_calls": [call("a", "f"), call("b", "g")]});
        let expected = json!({
            "id": "c", "object": "chat.completion", "usage": {"total_tokens": 3},
            "choices": [
                {"index": 0, "message": text, "finish_reason": "stop"},
                {"index": 1, "message": calls, "finish_reason": "tool_calls"},
            ],
        });
        for end in ["data: [DONE]\n\n", ""] {
            let answer = read(ModelApi::ChatCompletions, &events, end).await;
            assert_eq!(answer.expect("it is complete"), expected);
        }
    }

    #[tokio::test]
    async fn a_completion_keeps_the_probabilities_of_all_tokens() {
        let chunk =
            |text: &str| json!({"choices": [{"text": text, "logprobs": {"tokens": [text]}}]});
        let events = [chunk("a"), chunk("b"), json!({"choices": [], "usage": {}})];
        let answer = read(ModelApi::Completions, &events, "data: [DONE]\n\n").await;
        let choice = json!({"index": 0, "text": "ab", "logprobs": {"tokens": ["a", "b"]}});
        assert_eq!(answer.expect("it is complete")["choices"], json!([choice]));
    }

    #[tokio::test]
    async fn a_part_of_an_answer_is_no_answer() {
        let (api, text) = (ModelApi::ChatCompletions, json!({"content": "0123456789"}));
        let begun = chunk(0, text, None);
        let found = read(api, std::slice::from_ref(&begun), "").await;
        assert!(matches!(found, Err(StreamError::Broken(_))), "{found:?}");
        let found = read(api, std::slice::from_ref(&begun), "data: [DONE]\n\n").await;
        assert!(matches!(found, Err(StreamError::Unreadable(_))));
        let found = read(api, &vec![begun.clone(); 101], "data: [DONE]\n\n").await;
        assert!(matches!(found, Err(StreamError::Broken(_))), "{found:?}");
        let events = [begun, json!({"error": {"code": 400}})];
        let found = read(api, &events, "data: [DONE]\n\n").await;
        assert!(matches!(found, Err(StreamError::Reported(400, _))));
        let events = [json!({"type": "response.failed", "response": {"error": {}}})];
        let found = read(ModelApi::Responses, &events, "").await;
        assert!(matches!(found, Err(StreamError::Reported(500, _))));
    }
}
