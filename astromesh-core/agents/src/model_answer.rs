//! A model's answer in the format of Chat Completions, read as a whole or from a stream.

use crate::MAX_ANSWER_BYTES;
use crate::error::RunError;
use crate::event_stream::EventSender;
use crate::history_message::remove_empty_fields;
use astromesh_core::error_reason::error_reason;
use astromesh_core::http::{Body, chain, read_bounded};
use astromesh_core::sse::Parser;
use astromesh_core::token_counts::TokenCounts;
use http_body_util::BodyExt;
use serde::{Deserialize, Serialize};
use serde_json::map::Entry;
use serde_json::{Map, Value, json as value};
use std::mem::replace;

/// A model's answer.
#[derive(Debug, Default)]
pub(crate) struct Completion {
    /// The message to repeat to the model in the next request.
    pub(crate) message: Map<String, Value>,
    /// What the model says, or why it refuses to.
    pub(crate) text: String,
    pub(crate) calls: Vec<ToolCall>,
    /// Why the answer ends, in the words of the server.
    pub(crate) finish_reason: Option<String>,
    pub(crate) usage: TokenCounts,
    /// The model's name for itself.
    pub(crate) model: Option<String>,
}

/// The most tools that are called for one answer of the model. For each further call, the model gets an error.
pub(crate) const MAX_CALLS: usize = 16;

/// A tool that the model wants to call.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct ToolCall {
    pub(crate) id: String,
    pub(crate) name: String,
    /// JSON as the model wrote it, which may be invalid.
    pub(crate) arguments: String,
}

fn invalid(reason: impl std::fmt::Display) -> RunError {
    RunError::bad_gateway(format!("the model returned an invalid response: {reason}"))
}

/// Reads an answer that is one JSON object.
pub(crate) async fn read_whole(body: Body) -> Result<Completion, RunError> {
    let body = read_bounded(body, MAX_ANSWER_BYTES).await;
    let body = body.map_err(|error| invalid(chain(&error)))?;
    let mut response: Value = serde_json::from_slice(&body).map_err(invalid)?;
    let mut completion = Completion::default();
    completion.add_fields(&response);
    let message = response.pointer_mut("/choices/0/message").map(Value::take);
    let Some(Value::Object(message)) = message else {
        return Err(invalid("expected an object at choices[0].message"));
    };
    completion.message = message;
    Ok(completion.finish())
}

impl Completion {
    /// Adds what a whole answer and the parts of a stream have in common.
    fn add_fields(&mut self, json: &Value) {
        if let Some(model) = json["model"].as_str() {
            self.model.get_or_insert_with(|| model.to_owned());
        }
        // Groq and Moonshot have places of their own in a stream.
        for path in ["/x_groq/usage", "/choices/0/usage", "/usage"] {
            if let Some(usage) = json.pointer(path) {
                self.usage.update(TokenCounts::read(usage));
            }
        }
        if let Some(reason) = json["choices"][0]["finish_reason"].as_str() {
            self.finish_reason = Some(reason.to_owned());
        }
    }

    /// Reads the text and the calls in the message.
    fn finish(mut self) -> Self {
        let message = &mut self.message;
        remove_empty_fields(message);
        let refusal = message.remove("refusal");
        let mut text = parse_text(message.get("content"));
        if text.is_empty() {
            text = parse_text(refusal.as_ref());
            // Servers reject a message that has neither text nor calls.
            if !text.is_empty() || !message.contains_key("tool_calls") {
                message.insert("content".to_owned(), value!(text));
            }
        }
        let calls = message.get_mut("tool_calls").and_then(Value::as_array_mut);
        let calls = calls.into_iter().flatten().map(|call| {
            let parsed = ToolCall::parse(call);
            // A model server rejects a message with invalid arguments, even if they are its own.
            if let Some(arguments @ Value::String(_)) = call.pointer_mut("/function/arguments")
                && serde_json::from_str::<Map<String, Value>>(&parsed.arguments).is_err()
            {
                *arguments = value!("{}");
            }
            parsed
        });
        self.calls = calls.collect();
        self.text = text;
        self
    }

    /// Returns an error if the server has aborted the answer, or if it is empty and the model did not end it by itself.
    pub(crate) fn check(self) -> Result<Self, RunError> {
        const ENDED_BY_MODEL: [&str; 5] = ["stop", "end_turn", "eos", "eos_token", "stop_sequence"];
        // vLLM and SGLang, OpenRouter and Mistral, and DeepSeek.
        const ABORTED: [&str; 3] = ["abort", "error", "insufficient_system_resource"];
        if let Some(reason) = self.finish_reason.as_deref()
            && ABORTED.contains(&reason)
        {
            let detail = format!("the model's answer broke off (finish_reason {reason})");
            return Err(RunError::bad_gateway(detail));
        }
        let is_empty = self.calls.is_empty() && self.text.trim().is_empty();
        let reason = self.finish_reason.as_deref().filter(|_| is_empty);
        let cause = match reason {
            None => return Ok(self),
            Some(reason) if ENDED_BY_MODEL.contains(&reason) => return Ok(self),
            Some("length") => {
                "it spent all its tokens before the answer began; raise max_tokens in spec.model.primary.parameters"
            }
            Some("content_filter") => "the content filter of its provider removed the answer",
            Some(_) => "its provider gives no other reason",
        };
        let reason = reason.unwrap_or_default();
        let detail = format!("the model returned no text (finish_reason {reason}): {cause}");
        Err(RunError::bad_gateway(detail))
    }
}

impl ToolCall {
    fn parse(call: &Value) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let function = &call["function"];
        Self {
            id: text(&call["id"]),
            name: text(&function["name"]),
            arguments: match &function["arguments"] {
                // Some servers send the object itself.
                object @ Value::Object(_) => object.to_string(),
                arguments => text(arguments),
            },
        }
    }
}

/// Reads an answer from a stream of server-sent events, and passes its text on as it arrives. `beginning` is a text that the stream
/// continues.
pub(crate) async fn read_stream(
    mut body: Body,
    beginning: String,
    events: &EventSender,
) -> Result<Completion, RunError> {
    let mut parser = Parser::up_to(MAX_ANSWER_BYTES);
    if !beginning.is_empty() {
        events.send(&value!({ "delta": beginning }));
    }
    let mut answer = StreamAccumulator::default();
    let message = &mut answer.completion.message;
    message.insert("content".to_owned(), value!(beginning));
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| {
            RunError::bad_gateway(format!("the model's answer broke off: {error}"))
        })?;
        let Ok(data) = frame.into_data() else {
            continue;
        };
        for event in parser.take(&data).map_err(invalid)? {
            if event.data == "[DONE]" {
                return Ok(answer.finish());
            }
            answer.add(&event.data, events)?;
            if answer.bytes > MAX_ANSWER_BYTES {
                return Err(invalid(format!("longer than {MAX_ANSWER_BYTES} bytes")));
            }
        }
    }
    match answer.completion.finish_reason.is_some() {
        true => Ok(answer.finish()),
        false => Err(RunError::bad_gateway(
            "the model's answer broke off: the stream ended without a finish_reason",
        )),
    }
}

/// Puts a streamed answer together.
#[derive(Default)]
struct StreamAccumulator {
    /// Each tool call with its index in the stream.
    calls: Vec<(u64, Map<String, Value>)>,
    /// The rest of the answer. Some models need all fields of the message back, such as `reasoning_content`.
    completion: Completion,
    /// The length of what is kept. The stream is some fifty times as long, because each event repeats the id and the model.
    bytes: usize,
}

impl StreamAccumulator {
    fn add(&mut self, event: &str, events: &EventSender) -> Result<(), RunError> {
        let mut chunk: Value = serde_json::from_str(event).map_err(invalid)?;
        if chunk["error"].is_object() || chunk["error"].is_string() {
            let error = error_reason(event.as_bytes());
            return Err(RunError::bad_gateway(format!("the model failed: {error}")));
        }
        self.completion.add_fields(&chunk);
        let delta = chunk.pointer_mut("/choices/0/delta").map(Value::take);
        let Some(Value::Object(mut delta)) = delta else {
            return Ok(());
        };
        let text = parse_text(delta.get("content"));
        delta.insert("content".to_owned(), value!(text));
        let text = text + &parse_text(delta.get("refusal"));
        if !text.is_empty() {
            events.send(&value!({ "delta": text }));
        }
        if let Some(Value::Array(parts)) = delta.remove("tool_calls") {
            for (position, part) in parts.into_iter().enumerate() {
                if let Value::Object(part) = part {
                    self.add_call(position as u64, part);
                }
            }
        }
        self.bytes += merge(&mut self.completion.message, delta);
        Ok(())
    }

    fn add_call(&mut self, position: u64, mut part: Map<String, Value>) {
        let index = part.remove("index").and_then(|index| index.as_u64());
        let index = index.unwrap_or(position);
        let id = part.get("id").and_then(Value::as_str).unwrap_or_default();
        // Some servers give all calls the same index. A new id is a new call.
        let known = self.calls.iter_mut().rev().find(|(known_index, call)| {
            *known_index == index
                && (id.is_empty() || call.get("id").is_none_or(|known| known == id))
        });
        match known {
            Some((_, call)) => self.bytes += merge(call, part),
            None => {
                self.bytes += size_of::<Value>() + value!(part).to_string().len();
                self.calls.push((index, part));
            }
        }
    }

    fn finish(mut self) -> Completion {
        let message = &mut self.completion.message;
        message.insert("role".to_owned(), value!("assistant"));
        let calls = self.calls.into_iter().map(|(_, mut call)| {
            call.entry("id").or_insert(value!(""));
            call.entry("type").or_insert(value!("function"));
            call
        });
        let calls: Vec<_> = calls.collect();
        if !calls.is_empty() {
            message.insert("tool_calls".to_owned(), value!(calls));
        }
        self.completion.finish()
    }
}

/// Adds a part of a streamed object, and returns by how many bytes that has grown. Text comes in pieces, except for fields that servers
/// send whole and may repeat.
fn merge(object: &mut Map<String, Value>, part: Map<String, Value>) -> usize {
    let length = |value: &Value| value.to_string().len();
    let mut bytes = 0;
    for (name, new) in part.into_iter().filter(|(_, new)| !new.is_null()) {
        let is_whole = matches!(name.as_str(), "format" | "id" | "name" | "role" | "type");
        bytes += match object.entry(name) {
            Entry::Vacant(field) => field.key().len() + length(field.insert(new)),
            Entry::Occupied(mut field) => match (field.get_mut(), new) {
                (Value::String(text), Value::String(more)) if !is_whole => {
                    text.push_str(&more);
                    more.len()
                }
                (Value::Array(items), Value::Array(more)) => {
                    more.into_iter().map(|item| add_item(items, item)).sum()
                }
                (Value::Object(fields), Value::Object(more)) => merge(fields, more),
                (_, Value::String(text)) if text.is_empty() => 0,
                (value, new) if *value == new => 0,
                (value, new) => length(&new).saturating_sub(length(&replace(value, new))),
            },
        };
    }
    bytes
}

/// Adds an item to a streamed list, and returns by how many bytes that has grown. OpenRouter sends an item of `reasoning_details` for
/// each token, and these are one item in a whole answer.
fn add_item(items: &mut Vec<Value>, item: Value) -> usize {
    let is_piece = item["type"] == "reasoning.text" || item["type"] == "reasoning.summary";
    let is_continued = |last: &&mut Value| {
        is_piece && last["type"] == item["type"] && last["index"] == item["index"]
    };
    match (items.last_mut().filter(is_continued), item) {
        (Some(Value::Object(last)), Value::Object(piece)) => merge(last, piece),
        (_, item) => {
            let bytes = item.to_string().len();
            items.push(item);
            bytes
        }
    }
}

/// The text of a message, which may come in parts.
pub(crate) fn parse_text(content: Option<&Value>) -> String {
    match content {
        Some(Value::String(text)) => text.clone(),
        Some(Value::Array(parts)) => {
            let parts = parts.iter();
            parts
                .filter_map(|part| part["text"].as_str().or(part["refusal"].as_str()))
                .collect()
        }
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use astromesh_core::http::full;

    async fn read(delta: &Value, count: usize, end: &str) -> Result<Completion, RunError> {
        let chunk = value!({"id": "x".repeat(2_000), "choices": [{"delta": delta}]});
        let last = value!({"choices": [{"delta": {"content": "42"}, "finish_reason": end}]});
        let events = format!("data: {chunk}\n\n").repeat(count) + &format!("data: {last}\n\n");
        let completion = read_stream(full(events), String::new(), &EventSender::default()).await;
        completion?.check()
    }

    #[tokio::test]
    async fn the_limit_counts_the_answer_and_not_its_stream() {
        let details = |text: &str| value!([{"type": "reasoning.text", "text": text, "format": "f", "index": 0}]);
        let delta =
            value!({"role": "assistant", "reasoning": "hm", "reasoning_details": details("hm")});
        let completion = read(&delta, 5_000, "stop").await.expect("it is short");
        assert_eq!(completion.text, "42");
        assert_eq!(
            completion.message["reasoning_details"],
            details(&"hm".repeat(5_000))
        );

        let long = "x".repeat(MAX_ANSWER_BYTES / 8);
        let call = value!({"index": 0, "function": {"arguments": long}});
        for delta in [
            value!({ "content": long }),
            value!({ "tool_calls": [call] }),
            value!({ "images": [long] }),
        ] {
            let error = read(&delta, 9, "stop").await.expect_err("it is too long");
            assert!(error.detail.contains("longer than"), "{}", error.detail);
        }
    }

    #[tokio::test]
    async fn an_aborted_answer_is_an_error() {
        let error = read(&value!({}), 1, "abort")
            .await
            .expect_err("it is a part");
        assert!(error.detail.contains("broke off"), "{}", error.detail);
    }
}
