//! The fields of a JSON object in a request. Their values keep the order of their own fields, which prompts contain.

use astromesh_core::json_tree;
use serde::Serialize;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use std::collections::BTreeMap;

/// The fields that limit the tokens of an answer.
const LIMITS: [&str; 4] = [
    "max_tokens",
    "max_completion_tokens",
    "max_output_tokens",
    "n_predict",
];

/// A request whose fields can be changed one by one.
#[derive(Clone)]
pub(crate) struct JsonFields(BTreeMap<String, Box<RawValue>>);

impl JsonFields {
    /// `None` if the text is no JSON object, or has too many values to be parsed.
    pub(crate) fn read(text: &[u8]) -> Option<Self> {
        json_tree::parse(text).ok().map(Self)
    }

    /// The value of a field; null if there is none.
    pub(crate) fn value(&self, name: &str) -> Value {
        let text = self.0.get(name).map_or("null", |value| value.get());
        serde_json::from_str(text).unwrap_or_default()
    }

    /// Removes a field.
    pub(crate) fn take(&mut self, name: &str) -> Value {
        let value = self.value(name);
        self.0.remove(name);
        value
    }

    pub(crate) fn set(&mut self, name: &str, value: &impl Serialize) {
        let value = to_raw_value(value).expect("text keys and finite numbers always make JSON");
        self.0.insert(name.to_owned(), value);
    }

    /// The elements of a list.
    fn list(&self, name: &str) -> Vec<Box<RawValue>> {
        let text = self.0.get(name).map_or("[]", |list| list.get());
        serde_json::from_str(text).unwrap_or_default()
    }

    /// Adds an element to a list.
    pub(crate) fn push(&mut self, name: &str, element: &Value) {
        let mut list = self.list(name);
        list.push(to_raw_value(element).expect("a value makes JSON"));
        self.set(name, &list);
    }

    /// Removes the last element of a list.
    pub(crate) fn pop(&mut self, name: &str) -> Value {
        let mut list = self.list(name);
        let last = list.pop();
        self.set(name, &list);
        let last = last.and_then(|last| serde_json::from_str(last.get()).ok());
        last.unwrap_or_default()
    }

    /// The most tokens that the answer may have.
    pub(crate) fn limit(&self) -> Option<usize> {
        let limits = LIMITS.iter().filter_map(|name| self.value(name).as_u64());
        let lowest = limits
            .chain(self.value("options")["num_predict"].as_u64())
            .min()?;
        usize::try_from(lowest).ok()
    }

    /// Lowers the limits of a request by the tokens that the client has. They may be lowered by an `estimate` already.
    pub(crate) fn lower_limits(&mut self, estimate: usize, tokens: usize) {
        for name in LIMITS {
            if let Some(left) = self.value(name).as_u64() {
                let all = left.saturating_add(estimate as u64);
                self.set(name, &all.saturating_sub(tokens as u64).max(1));
            }
        }
    }

    /// The whole object.
    pub(crate) fn to_vec(&self) -> Vec<u8> {
        serde_json::to_vec(&self.0).expect("text keys always make JSON")
    }
}
