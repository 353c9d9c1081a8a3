//! The events of OpenAI's Chat Completions. Those of its older Completions have the same choices and the same end.

pub mod deltas;
pub mod usage_event;
pub mod writer;

use super::generated_text::{TextPart, WholeText};
use super::markers::{Markers, has_field};
use crate::{clock, json_tree};
use serde_json::{Value, json};
use std::sync::LazyLock;
use uuid::Uuid;

/// The last event of a stream.
pub const DONE: &str = "data: [DONE]\n\n";

/// Whether these events have the last one of OpenAI's streams. The space after the colon is optional.
pub fn has_done(events: &[u8]) -> bool {
    let mut lines = events.split(|byte| *byte == b'\n');
    lines.any(|line| {
        let data = line.strip_prefix(b"data:");
        data.is_some_and(|data| data.trim_ascii() == b"[DONE]")
    })
}

/// Whether a choice has ended. Older releases of SGLang and Ollama send an empty reason with each token.
pub fn has_finish_reason(choice: &Value) -> bool {
    choice["finish_reason"]
        .as_str()
        .is_some_and(|reason| !reason.is_empty())
}

/// Whether a choice of a whole answer has `"finish_reason": null`. Some servers always send that.
pub fn has_null_finish_reason(body: &[u8]) -> bool {
    if !has_field(body, "\"finish_reason\"", "null") {
        return false;
    }
    let answer = json_tree::outline(body).unwrap_or_default();
    let mut choices = answer["choices"].as_array().into_iter().flatten();
    choices.any(|choice| choice.get("finish_reason") == Some(&Value::Null))
}

/// Some servers begin a chat with such an event before they have read the prompt.
pub(super) fn is_only_role(line: &[u8]) -> bool {
    static ROLE: LazyLock<Markers> = LazyLock::new(|| Markers::new(&["\"role\""]));
    let Some(data) = line.strip_prefix(b"data:").filter(|data| ROLE.are_in(data)) else {
        return false;
    };
    let event = json_tree::outline(data).unwrap_or_default();
    let Some(delta) = event["choices"][0]["delta"].as_object() else {
        return false;
    };
    delta
        .iter()
        .all(|(name, value)| name == "role" || value.is_null() || value == "")
}

/// Why the model has ended an answer early, if a choice says that beside its `finish_reason`, as those of OpenRouter do.
pub fn cause_of_abort(body: &[u8]) -> Option<String> {
    let answer = json_tree::outline(body).ok()?;
    let mut causes = Vec::new();
    for choice in answer["choices"].as_array()? {
        let fields = [
            &choice["native_finish_reason"],
            &choice["error"]["message"],
            &choice["error"],
        ];
        causes.extend(fields.into_iter().filter_map(|field| field.as_str()));
    }
    (!causes.is_empty()).then(|| causes.join(": "))
}

/// The text of a message, which may come in parts.
pub fn parse_text(content: Option<&Value>) -> String {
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

/// The events for the next part of the rest of an answer.
pub fn rest_events(part: TextPart, model: &str) -> Vec<Value> {
    let TextPart {
        text,
        is_over,
        is_too_long,
        prompt_tokens: prompt,
        answer_tokens: answer,
    } = part;
    let total = prompt.saturating_add(answer);
    let reason = is_over.then_some(if is_too_long { "length" } else { "stop" });
    let choice = json!({"index": 0, "delta": {"content": text}, "finish_reason": reason});
    let chunk = |choices: Value| json!({"id": "rest", "object": "chat.completion.chunk", "created": 0, "model": model, "choices": choices});
    let mut events = vec![chunk(json!([choice]))];
    if is_over {
        let mut last = chunk(json!([]));
        last["usage"] =
            json!({"prompt_tokens": prompt, "completion_tokens": answer, "total_tokens": total});
        events.push(last);
    }
    events
}

/// The answer without a stream.
pub fn completion(answer: &WholeText<'_>) -> Value {
    let choice = json!({
        "index": 0,
        "message": {"role": "assistant", "content": answer.text, "refusal": null},
        "logprobs": null,
        "finish_reason": "stop",
    });
    let mut completion = chunk(answer.model, "chat.completion", &[choice]);
    completion["usage"] = completion_usage(answer);
    completion
}

/// The answer as the events of a stream, with one word in each.
pub fn completion_chunks(answer: &WholeText<'_>, with_usage: bool) -> Vec<Value> {
    let delta = |delta: Value, finish: Option<&str>| json!({"index": 0, "delta": delta, "finish_reason": finish});
    let mut choices = vec![delta(json!({"role": "assistant", "content": ""}), None)];
    choices.extend(
        answer
            .pieces()
            .map(|piece| delta(json!({"content": piece}), None)),
    );
    choices.push(delta(json!({}), Some("stop")));
    let mut chunks = vec![chunk(answer.model, "chat.completion.chunk", &[]); choices.len()];
    for (chunk, choice) in chunks.iter_mut().zip(choices) {
        chunk["choices"] = json!([choice]);
    }
    if with_usage {
        let mut last = chunks[0].clone();
        last["choices"] = json!([]);
        last["usage"] = completion_usage(answer);
        chunks.push(last);
    }
    chunks
}

fn completion_usage(answer: &WholeText<'_>) -> Value {
    json!({
        "prompt_tokens": answer.prompt_tokens,
        "completion_tokens": answer.completion_tokens,
        "total_tokens": answer.prompt_tokens + answer.completion_tokens,
    })
}

fn chunk(model: &str, object: &str, choices: &[Value]) -> Value {
    json!({
        "id": format!("chatcmpl-{}", Uuid::new_v4().simple()),
        "object": object,
        "created": clock::timestamp().as_second(),
        "model": model,
        "choices": choices,
    })
}
