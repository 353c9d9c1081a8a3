//! Adds up the deltas of a stream to the choices of a whole answer.

use serde_json::{Value, json};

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

/// The types of the items of `reasoning_details` that OpenRouter sends for each token. They are one item in a whole answer.
const PIECES: [&str; 2] = ["reasoning.text", "reasoning.summary"];

/// The message that the sum of all deltas stands for.
pub fn message_of(delta: Option<Value>) -> Value {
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

/// Continues the choice or the tool call that has the same index, or appends a new one. Returns about how many bytes are new.
pub fn add_indexed(list: &mut Vec<Value>, part: Value) -> usize {
    // Some servers give all tool calls the index 0, so only their ids tell them apart.
    let id = part["id"].as_str().filter(|id| !id.is_empty());
    let is_same = |element: &&mut Value| {
        let has_other_id = id.is_some_and(|id| element["id"].is_string() && element["id"] != id);
        element["index"] == part["index"] && !has_other_id
    };
    if let Some(element) = list.iter_mut().rfind(is_same) {
        return merge("", element, part);
    }
    let mut element = Value::Null;
    let bytes = size_of::<Value>() + merge("", &mut element, part);
    list.push(element);
    bytes
}

/// Adds the next part of the field `name`. Returns about how many bytes are new.
fn merge(name: &str, whole: &mut Value, part: Value) -> usize {
    match (whole, part) {
        (_, Value::Null) => 0,
        (Value::Object(whole), Value::Object(part)) => {
            let fields = part.into_iter();
            let added = fields.map(|(name, part)| match whole.get_mut(&name) {
                Some(whole) => merge(&name, whole, part),
                None => name.len() + merge(&name, whole.entry(&name).or_insert(Value::Null), part),
            });
            added.sum()
        }
        (Value::Array(whole), Value::Array(calls)) if name == "tool_calls" => {
            let calls = calls.into_iter().filter(Value::is_object).enumerate();
            let added = calls.map(|(position, mut call)| {
                if call["index"].is_null() {
                    call["index"] = position.into();
                }
                add_indexed(whole, call)
            });
            added.sum()
        }
        (Value::Array(whole), Value::Array(items)) => {
            items.into_iter().map(|item| add_item(whole, item)).sum()
        }
        (whole @ Value::Null, part @ (Value::Array(_) | Value::Object(_))) => {
            *whole = if part.is_array() {
                json!([])
            } else {
                json!({})
            };
            merge(name, whole, part)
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
        (whole, Value::String(text)) if text.is_empty() && !whole.is_null() => 0,
        // Mistral sends thoughts as a list of parts, and the answer as text.
        (whole @ Value::String(_), parts @ Value::Array(_)) if name == "content" => {
            let text = std::mem::replace(whole, json!([]));
            merge(name, whole, text);
            merge(name, whole, parts)
        }
        (Value::Array(whole), Value::String(text)) if name == "content" => {
            match whole.last_mut().and_then(|last| last.get_mut("text")) {
                Some(last) => merge("text", last, text.into()),
                None => add_item(whole, json!({ "type": "text", "text": text })),
            }
        }
        (whole, part) => {
            let is_new = !whole.is_number();
            *whole = part;
            if is_new { whole.to_string().len() } else { 0 }
        }
    }
}

/// Adds an item to any other list. Returns about how many bytes are new.
fn add_item(items: &mut Vec<Value>, item: Value) -> usize {
    if let Some(last) = items.last_mut()
        && PIECES.iter().any(|piece| item["type"] == *piece)
        && last["type"] == item["type"]
        && last["index"] == item["index"]
    {
        return merge("", last, item);
    }
    let bytes = item.to_string().len();
    items.push(item);
    bytes
}
