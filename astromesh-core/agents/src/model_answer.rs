//! A model's answer in the format of Chat Completions, read as a whole or from a stream.

use crate::MAX_ANSWER_BYTES;
use crate::error::RunError;
use crate::event_stream::EventSender;
use crate::history_message::remove_empty_fields;
use astromesh_core::http::{Body, chain, read_bounded};
use astromesh_core::sse::Parser;
use astromesh_core::token_counts::TokenCounts;
use http_body_util::BodyExt;
use serde::{Deserialize, Serialize};
use serde_json::map::Entry;
use serde_json::{Map, Value, json as value};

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

    /// Returns an error if the answer is empty and the model did not end it by itself.
    pub(crate) fn check(self) -> Result<Self, RunError> {
        const ENDED_BY_MODEL: [&str; 5] = ["stop", "end_turn", "eos", "eos_token", "stop_sequence"];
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
    let mut bytes = 0;
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| {
            RunError::bad_gateway(format!("the model's answer broke off: {error}"))
        })?;
        let Ok(data) = frame.into_data() else {
            continue;
        };
        bytes += data.len();
        if bytes > MAX_ANSWER_BYTES {
            return Err(invalid(format!("longer than {MAX_ANSWER_BYTES} bytes")));
        }
        for event in parser.take(&data).map_err(invalid)? {
            if event.data == "[DONE]" {
                return Ok(answer.finish());
            }
            answer.add(&event.data, events)?;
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
}

impl StreamAccumulator {
    fn add(&mut self, event: &str, events: &EventSender) -> Result<(), RunError> {
        let mut chunk: Value = serde_json::from_str(event).map_err(invalid)?;
        if let Some(error) = chunk["error"]["message"].as_str() {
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
        merge(&mut self.completion.message, delta);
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
            Some((_, call)) => merge(call, part),
            None => self.calls.push((index, part)),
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

/// Adds a part of a streamed object. Text comes in pieces, except for fields that servers send whole and may repeat.
fn merge(object: &mut Map<String, Value>, part: Map<String, Value>) {
    for (name, new) in part {
        let is_whole = matches!(name.as_str(), "id" | "name" | "role" | "type");
        match object.entry(name) {
            Entry::Vacant(field) if !new.is_null() => drop(field.insert(new)),
            Entry::Vacant(_) => {}
            Entry::Occupied(mut field) => match (field.get_mut(), new) {
                (Value::String(text), Value::String(more)) if !is_whole => text.push_str(&more),
                (Value::Array(items), Value::Array(more)) => items.extend(more),
                (Value::Object(fields), Value::Object(more)) => merge(fields, more),
                (_, Value::Null) => {}
                (_, Value::String(text)) if text.is_empty() => {}
                (value, new) => *value = new,
            },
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
