//! The events of OpenAI's Responses. Those of a failure are in [`failed_response`](crate::streams::failed_response).

use super::generated_text::TextPart;
use serde_json::{Value, json};

/// The events that complete a stream of Responses.
pub(super) const RESPONSE_ENDS: [&str; 2] = ["response.completed", "response.incomplete"];

/// What an event is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// The response as a whole.
    Response,
    /// Its message.
    Text,
    /// Its reasoning.
    Thoughts,
    /// Any other item, such as a call of a tool.
    OtherItem,
}

impl Subject {
    /// The subject of an event of this `kind`.
    pub fn of(event: &Value, kind: &str) -> Self {
        let item = event["item"]["type"].as_str();
        let name = item.or(event["part"]["type"].as_str());
        match name.unwrap_or(kind.trim_start_matches("response.")) {
            _ if event["response"].is_object() => Self::Response,
            name if name == "message" || name.starts_with("output_text") => Self::Text,
            name if name == "summary_text" || name.starts_with("reasoning") => Self::Thoughts,
            _ => Self::OtherItem,
        }
    }
}

/// Whether this event completes a stream of Responses.
pub fn is_end_of_response(event: &Value) -> bool {
    event["type"] == "response.completed" || event["type"] == "response.incomplete"
}

/// Replaces the text in the parts of an item.
pub fn set_text(item: &mut Value, whole: &str) {
    for name in ["content", "summary"] {
        let parts = item.get_mut(name).and_then(Value::as_array_mut);
        for text in parts
            .into_iter()
            .flatten()
            .filter_map(|it| it.get_mut("text"))
        {
            *text = whole.into();
        }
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
    let part = |kind: &str, name: &str, value: Value| json!({"type": kind, "item_id": "rest", "output_index": 0, "content_index": 0, name: value});
    let mut events = Vec::new();
    if text != "" {
        events.push(part("response.output_text.delta", "delta", text));
    }
    if !is_over {
        return events;
    }
    // The node that joins the answer puts its whole text into these.
    let text = json!({"type": "output_text", "text": "", "annotations": []});
    let item = json!({"id": "rest", "type": "message", "role": "assistant", "status": "completed", "content": [text]});
    let usage = json!({"input_tokens": prompt, "output_tokens": answer, "total_tokens": total});
    let status = if is_too_long {
        "incomplete"
    } else {
        "completed"
    };
    let details = is_too_long.then(|| json!({"reason": "max_output_tokens"}));
    let response = json!({
        "id": "rest", "object": "response", "created_at": 0, "status": status, "model": model, "output": [item],
        "usage": usage, "error": null, "incomplete_details": details, "instructions": null, "metadata": {}, "tools": [],
        "tool_choice": "auto", "parallel_tool_calls": true, "temperature": null, "top_p": null,
    });
    events.extend([
        part("response.output_text.done", "text", "".into()),
        part("response.content_part.done", "part", text),
        json!({"type": "response.output_item.done", "output_index": 0, "item": item}),
        json!({"type": format!("response.{status}"), "response": response}),
    ]);
    events
}
