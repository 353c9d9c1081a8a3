//! Adds the fields of the node to the JSON answer of an agent's server.

use astromesh_core::api::Usage;
use astromesh_core::json_object::{JsonObject, raw};
use astromesh_core::json_tree;
use astromesh_core::model_api::token_counts::TokenCounts;
use astromesh_core::text::excerpt;
use serde_json::json;
use serde_json::value::RawValue;

/// What the node adds to an answer.
pub(crate) struct NodeFields<'a> {
    /// The name of this node, which replaces a `node` of the server.
    pub(crate) node: &'a str,
    /// The session as the client knows it.
    pub(crate) session_id: &'a str,
    /// Whether it replaces a `session_id` of the server, because the server knows the session by a secret key.
    pub(crate) replaces_session_id: bool,
}

/// Returns the answer with the fields of the node, or what is wrong with it.
pub(crate) fn complete(answer: &[u8], own: &NodeFields<'_>) -> Result<Vec<u8>, String> {
    let mut fields = JsonObject::parse(answer)
        .map_err(|error| format!("returned something other than a JSON object: {error}"))?;
    if !fields
        .get("answer")
        .is_some_and(|text| text.starts_with('"'))
    {
        let found = excerpt(&String::from_utf8_lossy(answer));
        return Err(format!("returned JSON without the string answer: {found}"));
    }
    if own.replaces_session_id {
        fields.set("session_id", own.session_id);
    } else {
        fields.fill("session_id", own.session_id);
    }
    fields.fill("model", "");
    match fields.get("usage").and_then(complete_usage) {
        Some(usage) => fields.set("usage", &usage),
        None => fields.fill("usage", &Usage::default()),
    }
    fields.fill("steps", &json!([]));
    fields.set("node", own.node);
    Ok(fields.to_vec())
}

/// Adds the three counts of the node's API to a `usage` that has other names, such as `input_tokens`. `None` if it is no object.
fn complete_usage(usage: &str) -> Option<Box<RawValue>> {
    let mut fields = JsonObject::parse(usage.as_bytes()).ok()?;
    if fields.is_empty() {
        return Some(raw(&Usage::default()));
    }
    let counts = Usage::from(TokenCounts::read(
        &json_tree::outline(usage.as_bytes()).ok()?,
    ));
    fields.fill("prompt_tokens", &counts.prompt_tokens);
    fields.fill("completion_tokens", &counts.completion_tokens);
    fields.fill("total_tokens", &counts.total_tokens);
    RawValue::from_string(String::from_utf8(fields.to_vec()).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_USAGE: &str = r#"{"prompt_tokens":0,"completion_tokens":0,"total_tokens":0}"#;

    fn completed(answer: &str, replaces_session_id: bool) -> String {
        let own = NodeFields {
            node: "ana",
            session_id: "s",
            replaces_session_id,
        };
        let completed = complete(answer.as_bytes(), &own).expect("it is an answer");
        String::from_utf8(completed).expect("it is text")
    }

    #[test]
    fn only_the_fields_of_the_node_are_replaced() {
        let answer = |session: &str, node: &str| {
            let own = format!(r#""session_id" : {session}, "n\u006fde": {node}"#);
            let rest = r#""model":1,"usage":2,"steps":{"node":1e999}"#;
            format!(" {{{own}, \"answer\": \"\\ud83d\", {own},\n{rest} }}\n")
        };
        let sent = answer(r#""secret""#, "[1, 2]");
        assert_eq!(completed(&sent, true), answer(r#""s""#, r#""ana""#));
        assert_eq!(completed(&sent, false), answer(r#""secret""#, r#""ana""#));
    }

    #[test]
    fn null_counts_as_missing() {
        let nulls = r#"{"answer":"a","session_id":null,"model":null,"usage":null,"steps":null}"#;
        assert_eq!(
            completed(nulls, false),
            completed(r#"{"answer":"a"}"#, false)
        );
        assert!(completed(r#"{"answer":"a","usage":{ }}"#, false).contains(NO_USAGE));
    }

    #[test]
    fn a_usage_with_other_names_gets_those_of_the_api() {
        let answer = r#"{"answer":"a","usage":{"output_tokens":2, "input_tokens":3,"total_tokens":null,"cost":0.10}}"#;
        let usage = r#"{"output_tokens":2, "input_tokens":3,"total_tokens":5,"cost":0.10,"prompt_tokens":3,"completion_tokens":2}"#;
        assert!(completed(answer, false).contains(usage));
    }
}
