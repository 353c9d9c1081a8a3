//! Requests that prescribe the form of their answer, such as a JSON schema. Another server would begin the form anew in the middle.

use serde_json::{Value, json};

/// The fields that prescribe a form, with a dot before an inner field. One list for all APIs: servers accept most of these in several.
pub const FIELDS: [&str; 15] = [
    // Chat Completions and Responses of OpenAI, Messages of Anthropic.
    "response_format",
    "text.format",
    "output_config.format",
    "output_format",
    // Ollama.
    "format",
    // llama.cpp, and SGLang.
    "grammar",
    "json_schema",
    "regex",
    "ebnf",
    // vLLM, and what it accepted before.
    "structured_outputs",
    "structural_tag",
    "guided_json",
    "guided_regex",
    "guided_choice",
    "guided_grammar",
];

/// Whether such a field prescribes anything. An empty schema does: it permits any JSON, and only that.
pub fn is_form(value: &Value) -> bool {
    let free = [json!(null), json!(false), json!(""), json!("text")];
    !free.contains(value) && value["type"] != "text"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_text_has_no_form() {
        for (value, expected) in [
            (json!(null), false),
            (json!(""), false),
            (json!({"type": "text"}), false),
            (json!("json"), true),
            (json!({}), true),
            (json!({"type": "json_object"}), true),
            (json!(["yes", "no"]), true),
            (json!({"regex": "[0-9]+"}), true),
        ] {
            assert_eq!(is_form(&value), expected, "{value}");
        }
    }
}
