//! What one event or line says about its run, whatever came before it.

use crate::api::RunAnswer;
use serde_json::Value;
use std::borrow::Cow;

/// The parts of an event that decide how a run ends.
pub(super) struct RunEvent<'a> {
    /// The next part of the text. It may be empty.
    pub(super) delta: &'a str,
    pub(super) ending: Option<Ending<'a>>,
    /// Whether it has a text, a step or an answer.
    pub(super) has_output: bool,
    /// Whether it belongs to another protocol: it has no field of the node's format, or names a type of its own.
    pub(super) is_foreign: bool,
}

/// What an event means if it is the last one.
pub(super) enum Ending<'a> {
    Answer(Cow<'a, str>),
    Error,
    /// A `detail` beside other fields, which both errors and reports of progress have, or only the type `error`.
    ErrorOrProgress,
}

impl<'a> RunEvent<'a> {
    /// An event that has only this text.
    pub(super) fn of_text(delta: &'a str) -> Self {
        Self {
            delta,
            ending: None,
            has_output: true,
            is_foreign: false,
        }
    }

    /// Reads the event `data`, which has this outline.
    pub(super) fn new(outline: &'a Value, data: &[u8]) -> Self {
        let delta = outline["delta"].as_str();
        let ending = find_ending(outline, data);
        let has_output = delta.is_some()
            || outline["step"].is_object()
            || matches!(ending, Some(Ending::Answer(_)));
        let is_own_type = |name: &str| outline[name].is_string() && outline[name] != "error";
        Self {
            delta: delta.unwrap_or_default(),
            is_foreign: is_own_type("type")
                || is_own_type("event")
                || !has_output && ending.is_none(),
            ending,
            has_output,
        }
    }
}

fn find_ending<'a>(outline: &'a Value, data: &[u8]) -> Option<Ending<'a>> {
    let Some(fields) = outline.as_object() else {
        // A text with a number such as 1e999 has no outline.
        return Some(Ending::Answer(RunAnswer::find(data)?.answer.into()));
    };
    if let Some(answer) = outline["answer"].as_str() {
        return Some(Ending::Answer(answer.into()));
    }
    let is_named_error =
        fields.len() == 1 || outline["event"] == "error" || outline["status"] == "error";
    let has_error = match &outline["error"] {
        // Beside other fields, an empty value means no error, as servers in Go write it.
        Value::String(text) => is_named_error || !text.is_empty(),
        Value::Object(error) => is_named_error || !error.is_empty(),
        _ => false,
    };
    if has_error {
        return Some(Ending::Error);
    }
    let has_error_type = outline["type"] == "error";
    if !outline["detail"].is_string() {
        // In a server's own events, it can be the error of a step, and the next one may take long.
        return has_error_type.then_some(Ending::ErrorOrProgress);
    }
    if is_named_error || has_error_type || outline["may_have_acted"] == true {
        return Some(Ending::Error);
    }
    Some(Ending::ErrorOrProgress)
}
