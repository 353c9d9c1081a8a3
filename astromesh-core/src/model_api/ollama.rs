//! The events of Ollama's own API: `/api/chat` and `/api/generate`.

use super::generated_text::TextPart;
use serde_json::{Value, json};

/// Takes the text out of an event of `/api/generate`.
///
/// # Panics
/// If the event is neither an object nor null.
pub fn take_part(event: &mut Value) -> TextPart {
    let text = event["response"].take();
    let usage = |name: &str| event[name].as_u64().unwrap_or_default();
    TextPart {
        text,
        is_over: event["done"] == true,
        is_too_long: event["done_reason"] == "length",
        prompt_tokens: usage("prompt_eval_count"),
        answer_tokens: usage("eval_count"),
    }
}

/// Makes an event of a chat from one of `/api/generate`, and the part that was [taken](take_part) from it.
pub fn as_chat(mut event: Value, part: TextPart) -> Value {
    let text = part.text;
    event["message"] = json!({"role": "assistant", "content": text});
    if let Some(event) = event.as_object_mut() {
        event.remove("response");
        event.remove("context");
    }
    event
}

/// Gives an event of Ollama's chat the fields of `/api/generate`. The rest of a text comes from a chat, because only that continues one.
/// (ollama/ollama, `api/types.go`, `ChatResponse` and `GenerateResponse`)
pub fn as_generated(event: &mut Value) {
    let message = event.as_object_mut().and_then(|it| it.remove("message"));
    let Some(Value::Object(mut message)) = message else {
        return;
    };
    for (in_chat, name) in [
        ("content", "response"),
        ("thinking", "thinking"),
        ("tool_calls", "tool_calls"),
    ] {
        if let Some(value) = message.remove(in_chat) {
            event[name] = value;
        }
    }
}
