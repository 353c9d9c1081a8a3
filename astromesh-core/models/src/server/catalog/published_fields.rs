//! The allowlist of what a node publishes of a server's entry for a model. A server may write its command line there, with folders and
//! tokens, and each client of the mesh can read the lists.

use serde_json::{Map, Value};

/// What clients read of a model in the lists of vLLM, SGLang, llama.cpp, LM Studio, llama-swap, OpenRouter, Groq, LiteLLM, Anthropic and
/// Ollama: its names, its limits, what it can do, and where it runs.
const LISTED: &[Field] = &[
    Field::Name("parent"),
    Field::Names("aliases"),
    Field::Names("tags"),
    Field::Names("capabilities"),
    Field::Flags("capabilities", &[]),
    Field::Name("remote_host"),
    Field::Name("remote_model"),
    Field::Flags("reasoning", REASONING),
    Field::Names("supported_parameters"),
    Field::Object("architecture", ARCHITECTURE),
    Field::Flags("meta", META),
    Field::Name("status"),
    Field::Object("status", STATUS),
    Field::Object("details", DETAILS),
];

/// The limits of a model, in tokens.
const LIMITS: &[Field] = &[
    Field::Number("max_model_len"),
    Field::Number("context_length"),
    Field::Number("context_window"),
    Field::Number("max_context_length"),
    Field::Number("max_input_tokens"),
    Field::Number("max_output_tokens"),
    Field::Number("max_completion_tokens"),
    Field::Number("max_tokens"),
    Field::Flags("top_provider", &[]),
    Field::Flags("per_request_limits", &[]),
];

const REASONING: &[Field] = &[
    Field::Names("supported_efforts"),
    Field::Name("default_effort"),
];

/// What Ollama says of a model in its memory.
const LOADED: &[Field] = &[
    Field::Name("name"),
    Field::Name("model"),
    Field::Name("digest"),
    Field::Name("expires_at"),
    Field::Number("size"),
    Field::Number("size_vram"),
    Field::Number("context_length"),
    Field::Object("details", DETAILS),
];

/// What a model takes and returns. Coding agents send no pictures to a model that does not name them here.
const ARCHITECTURE: &[Field] = &[
    Field::Name("modality"),
    Field::Names("input_modalities"),
    Field::Names("output_modalities"),
];

/// The state of a model at llama-swap, and at llama.cpp in router mode.
const STATUS: &[Field] = &[
    Field::Name("value"),
    Field::Number("failed"),
    Field::Number("exit_code"),
    // Only these say the context window of a model that is not loaded.
    Field::Options("args", &["--ctx-size", "-c", "--fit-ctx", "-fitc"]),
];

/// llama-swap marks aliases by their type. The other strings there are whatever its operator has written.
const META: &[Field] = &[Field::Flags("llamaswap", &[Field::Name("type")])];

const DETAILS: &[Field] = &[
    Field::Name("parent_model"),
    Field::Name("format"),
    Field::Name("family"),
    Field::Names("families"),
    Field::Name("parameter_size"),
    Field::Name("quantization_level"),
    Field::Number("context_length"),
    Field::Number("embedding_length"),
];

/// The longest value of a field.
const MAX_FIELD_BYTES: usize = 2_048;

/// A field by its name, and the form in which it is published.
enum Field {
    /// A number or a boolean.
    Number(&'static str),
    /// A string. An absolute path loses its folders.
    Name(&'static str),
    /// A list of strings, or null.
    Names(&'static str),
    /// An object. Its numbers and booleans at any depth are published, and so are these fields.
    Flags(&'static str, &'static [Field]),
    /// A command line. These options are published if a number follows them.
    Options(&'static str, &'static [&'static str]),
    /// An object, of which these fields are published.
    Object(&'static str, &'static [Field]),
}

/// The published fields of an entry in a list of models.
pub(crate) fn of_listed(entry: &Map<String, Value>) -> Map<String, Value> {
    let mut fields = select(entry, LISTED);
    fields.extend(limits(entry));
    fields.retain(|_, value| !value.is_null());
    fields
}

/// Only the limits of such an entry.
pub(crate) fn limits(entry: &Map<String, Value>) -> Map<String, Value> {
    select(entry, LIMITS)
}

/// The published fields of an entry in the list of the models in memory.
pub(crate) fn of_loaded(entry: &Map<String, Value>) -> Map<String, Value> {
    select(entry, LOADED)
}

fn select(entry: &Map<String, Value>, allowed: &[Field]) -> Map<String, Value> {
    let mut selected = Map::new();
    for field in allowed {
        let (Field::Number(name)
        | Field::Name(name)
        | Field::Names(name)
        | Field::Flags(name, _)
        | Field::Options(name, _)
        | Field::Object(name, _)) = field;
        let value = match (field, entry.get(*name)) {
            (Field::Number(_), Some(value @ (Value::Number(_) | Value::Bool(_)))) => value.clone(),
            (Field::Name(_), Some(Value::String(text))) => without_folders(text).into(),
            (Field::Names(_), Some(Value::Null)) => Value::Null,
            (Field::Names(_), Some(Value::Array(items))) => {
                items.iter().filter_map(Value::as_str).collect()
            }
            (Field::Flags(_, inner), Some(Value::Object(fields))) => {
                let mut published = flags(fields);
                published.extend(select(fields, inner));
                published.into()
            }
            (Field::Options(_, names), Some(Value::Array(words))) => {
                let options = numeric_options(words, names);
                if options.is_empty() {
                    continue;
                }
                options.into()
            }
            (Field::Object(_, inner), Some(Value::Object(fields))) => select(fields, inner).into(),
            _ => continue,
        };
        if value.to_string().len() <= MAX_FIELD_BYTES {
            selected.insert((*name).to_owned(), value);
        }
    }
    selected
}

fn numeric_options(words: &[Value], names: &[&str]) -> Vec<Value> {
    let mut options = Vec::new();
    for pair in words.windows(2) {
        if let [Value::String(name), Value::String(value)] = pair
            && names.contains(&name.as_str())
            && value.parse::<u32>().is_ok()
        {
            options.extend_from_slice(pair);
        }
    }
    options
}

fn flags(fields: &Map<String, Value>) -> Map<String, Value> {
    let kept = fields.iter().filter_map(|(name, value)| match value {
        Value::Number(_) | Value::Bool(_) => Some((name.clone(), value.clone())),
        Value::Object(inner) => Some((name.clone(), flags(inner).into())),
        _ => None,
    });
    kept.collect()
}

/// Ollama names the parent of a model that was made from a file by the path of that file.
fn without_folders(text: &str) -> &str {
    let is_path = text.starts_with(['/', '\\', '~']) || text.get(1..3) == Some(":\\");
    match text.rfind(['/', '\\']) {
        Some(end) if is_path => &text[end + 1..],
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_known_fields_in_their_known_forms_are_published() {
        let entry = json!({
            "aliases": ["fim", {"path": "/srv"}], "root": "/srv/m", "max_model_len": "/srv", "tags": null,
            "status": {"value": "unloaded", "failed": true, "args": ["--hf-token", "secret"], "preset": "model = /srv/m"},
            "meta": {"n_ctx": 4096, "path": "/srv/m", "inner": {"size": 1, "token": "secret"}},
            "details": {"parent_model": "C:\\models\\blob", "family": "llama", "families": null, "file": "/srv/m"},
            "parent": "meta/llama", "capabilities": {"vision": true},
        });
        let expected = json!({
            "aliases": ["fim"], "status": {"value": "unloaded", "failed": true}, "meta": {"n_ctx": 4096, "inner": {"size": 1}},
            "details": {"parent_model": "blob", "family": "llama", "families": null},
            "parent": "meta/llama", "capabilities": {"vision": true},
        });
        assert_eq!(
            Value::from(of_listed(entry.as_object().expect("an object"))),
            expected
        );
    }
}
