//! What keeps another server from continuing an answer, as far as the request or a glance at the stream shows it.

use crate::formats::request::prescribed_form::{FIELDS, is_form};
use astromesh_core::model_api::ModelApi;
use memchr::memmem;
use serde_json::{Value, json};

/// If a server breaks off within this number of tokens after it has taken over, the request may be the reason.
pub(crate) const MIN_PROGRESS: usize = 20;

/// The fields of Ollama and of Completions that give the prompt a form of its own.
const PROMPT_FORMS: [&str; 3] = ["suffix", "context", "template"];

/// The fields of Completions that add more than the new text to an answer.
const EXTRAS: [&str; 2] = ["echo", "logprobs"];

/// Whether [`obstacle`] looks at this field of a request.
pub(super) fn is_relevant(name: &str) -> bool {
    let mut forms = FIELDS.iter().filter_map(|path| path.split('.').next());
    forms.any(|field| field == name) || PROMPT_FORMS.contains(&name) || EXTRAS.contains(&name)
}

/// Why no server could continue the answer to a request with these `fields`.
pub(super) fn obstacle(fields: &Value, api: ModelApi) -> Option<&'static str> {
    // Some programs send all fields, and leave them empty.
    let is_set = |name: &str| {
        let value = &fields[name];
        !value.is_null() && *value != false && *value != "" && *value != json!([])
    };
    let has_form = |path: &str| is_form(path.split('.').fold(fields, |value, name| &value[name]));
    if fields.is_null() {
        None
    } else if FIELDS.into_iter().any(has_form) {
        Some("its form is prescribed")
    } else if PROMPT_FORMS.into_iter().any(is_set) {
        Some("its prompt has a form of its own")
    } else if api == ModelApi::Completions && EXTRAS.into_iter().any(is_set) {
        Some("it repeats the prompt or has probabilities")
    } else {
        None
    }
}

/// Whether this chunk of a stream belongs to a tool call. No server can continue a partial tool call. Field names inside the model's text
/// do not match, because their quotes are escaped.
pub(crate) fn has_tool_call(api: ModelApi, part: &[u8]) -> bool {
    let marker = match api {
        ModelApi::Messages => "\"tool_use\"",
        ModelApi::Responses => "_call\"",
        _ => "\"function\":",
    };
    memmem::find(part, marker.as_bytes()).is_some()
}
