//! The events of Anthropic's Messages.

use super::generated_text::{TextPart, WholeText};
use hyper::body::Bytes;
use serde_json::{Value, json};
use uuid::Uuid;

/// Whether an event ends a message, and does not say why.
pub fn is_end_without_reason(event: &Value) -> bool {
    let lacks_reason = !event["delta"]["stop_reason"].is_string();
    event["type"] == "message_delta" && lacks_reason || event["type"] == "message_stop"
}

/// The events for the next part of the rest of an answer. `has_begun` is set when its block begins.
pub fn rest_events(part: TextPart, has_begun: &mut bool) -> Vec<Value> {
    let TextPart {
        text,
        is_over,
        is_too_long,
        answer_tokens: answer,
        ..
    } = part;
    let mut events = Vec::new();
    if text != "" && !std::mem::replace(has_begun, true) {
        events.push(json!({"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}}));
    }
    if text != "" {
        events.push(json!({"type": "content_block_delta", "index": 0, "delta": {"type": "text_delta", "text": text}}));
    }
    if is_over && *has_begun {
        events.push(json!({"type": "content_block_stop", "index": 0}));
    }
    if is_over {
        let reason = if is_too_long {
            "max_tokens"
        } else {
            "end_turn"
        };
        events.extend([
            json!({"type": "message_delta", "delta": {"stop_reason": reason, "stop_sequence": null}, "usage": {"output_tokens": answer}}),
            json!({"type": "message_stop"}),
        ]);
    }
    events
}

/// The answer without a stream.
pub fn message(answer: &WholeText<'_>) -> Value {
    json!({
        "id": format!("msg_{}", Uuid::new_v4().simple()),
        "type": "message",
        "role": "assistant",
        "model": answer.model,
        "content": [{"type": "text", "text": answer.text}],
        "stop_reason": "end_turn",
        "stop_sequence": null,
        "usage": {"input_tokens": answer.prompt_tokens, "output_tokens": answer.completion_tokens},
    })
}

/// The answer as the events of a stream, with one word in each.
pub fn message_events(answer: &WholeText<'_>) -> Vec<Value> {
    let mut start = message(answer);
    (start["content"], start["stop_reason"]) = (json!([]), Value::Null);
    start["usage"]["output_tokens"] = 0.into();
    let mut events = vec![
        json!({"type": "message_start", "message": start}),
        json!({"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}}),
    ];
    events.extend(answer.pieces().map(|piece| {
        let delta = json!({"type": "text_delta", "text": piece});
        json!({"type": "content_block_delta", "index": 0, "delta": delta})
    }));
    events.extend([
        json!({"type": "content_block_stop", "index": 0}),
        json!({
            "type": "message_delta",
            "delta": {"stop_reason": "end_turn", "stop_sequence": null},
            "usage": {"output_tokens": answer.completion_tokens},
        }),
        json!({"type": "message_stop"}),
    ]);
    events
}

/// An event whose name is its type, as Anthropic sends them.
pub fn named(event: &Value) -> Bytes {
    let name = event["type"].as_str().unwrap_or_default();
    format!("event: {name}\ndata: {event}\n\n").into()
}
