//! The two events that end a stream of OpenAI's Responses API with an error. OpenAI's SDKs raise the first one. Codex ignores that, and
//! sends its request again unless it gets the second one.

use serde_json::{Map, Value, json};

/// The type of the last event.
pub const RESPONSE_FAILED: &str = "response.failed";

/// The event `error` with this `sequence_number`. `error` is an object in OpenAI's format, or a message.
pub fn error_event(error: &Value, number: u64) -> Value {
    let (code, message) = (&error["code"], message(error));
    let inner = match error {
        Value::Object(_) => error.clone(),
        _ => json!({ "message": message }),
    };
    // The reference has the fields in the event itself, and OpenAI's own clients look for `error`.
    json!({
        "type": "error", "sequence_number": number, "code": code, "message": message, "param": error["param"], "error": inner,
    })
}

/// The event `response.failed`. `identity` has the fields by which the client knows the response, if that has begun.
pub fn failed_event(error: &Value, number: u64, identity: &Map<String, Value>) -> Value {
    let code = error["code"].as_str().unwrap_or("server_error");
    let mut response = json!({
        "id": "resp_failed", "object": "response", "status": "failed", "output": [],
        "error": {"code": code, "message": message(error)},
    });
    for (name, value) in identity {
        response[name] = value.clone();
    }
    json!({"type": RESPONSE_FAILED, "sequence_number": number, "response": response})
}

fn message(error: &Value) -> String {
    match error["message"].as_str().or(error.as_str()) {
        Some(message) => message.to_owned(),
        None => error.to_string(),
    }
}
