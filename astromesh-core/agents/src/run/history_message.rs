//! Messages in the history of a session, as model servers get them.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Map, Value, json as value};
use std::sync::Arc;

/// A message in the format of the model's API.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct HistoryMessage(Arc<RawValue>);

impl HistoryMessage {
    pub(crate) fn new(value: &impl Serialize) -> Self {
        let json = to_raw_value(value).expect("text keys and finite numbers always make JSON");
        Self(json.into())
    }

    /// Parses the message. `None` if it is of another type.
    pub(crate) fn parse<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_str(self.0.get()).ok()
    }

    /// A message that is only text.
    pub(crate) fn text(role: &str, text: &str) -> Self {
        Self::new(&value!({"role": role, "content": text}))
    }

    /// The result of a tool, for the call with this id.
    pub(crate) fn tool_result(call_id: &str, text: &str) -> Self {
        Self::new(&value!({"role": "tool", "tool_call_id": call_id, "content": text}))
    }

    /// The names of the tools that the message calls.
    pub(crate) fn called_tools(&self) -> Vec<String> {
        let message: Value = self.parse().unwrap_or_default();
        let calls = message["tool_calls"].as_array().into_iter().flatten();
        let names = calls.filter_map(|call| call["function"]["name"].as_str());
        names.map(str::to_owned).collect()
    }

    /// Earlier releases stored the messages of a model with all fields.
    pub(crate) fn without_empty_fields(self) -> Self {
        let json = self.0.get();
        if !json.contains(":[]") && !json.contains(":null") {
            return self;
        }
        match serde_json::from_str(json) {
            Ok(mut fields) => {
                remove_empty_fields(&mut fields);
                Self::new(&fields)
            }
            Err(_) => self,
        }
    }
}

/// Removes the fields of a model's message that say nothing. Strict servers reject them when the message is sent back, such as
/// an empty list of tool calls.
pub(crate) fn remove_empty_fields(message: &mut Map<String, Value>) {
    let is_empty = |value: &Value| value.is_null() || value.as_array().is_some_and(Vec::is_empty);
    message.retain(|name, value| name == "content" || !is_empty(value));
}

/// The length of the messages as JSON.
pub(crate) fn text_bytes<'a>(messages: impl IntoIterator<Item = &'a HistoryMessage>) -> usize {
    let messages = messages.into_iter();
    messages.map(|message| message.0.get().len()).sum()
}
