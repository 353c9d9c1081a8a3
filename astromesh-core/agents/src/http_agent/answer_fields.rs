//! Adds the fields of the node to the JSON answer of an agent's server.

use crate::run::json_editor::{Edit, JsonObject};
use astromesh_core::api::Usage;
use astromesh_core::json_tree;
use astromesh_core::model_api::token_counts::TokenCounts;
use astromesh_core::text::excerpt;
use serde_json::Value;

/// The value of `usage` if the server reports none.
const NO_USAGE: &str = r#"{"prompt_tokens":0,"completion_tokens":0,"total_tokens":0}"#;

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
    let fields = JsonObject::parse(answer)
        .map_err(|error| format!("returned something other than a JSON object: {error}"))?;
    if !fields
        .get("answer")
        .is_some_and(|text| text.starts_with('"'))
    {
        let found = excerpt(&String::from_utf8_lossy(answer));
        return Err(format!("returned JSON without the string answer: {found}"));
    }
    let [node, session_id] = [own.node, own.session_id].map(|text| Value::from(text).to_string());
    let usage = fields.get("usage").and_then(complete_usage);
    let usage = match &usage {
        Some(usage) => Edit::set("usage", usage),
        None => Edit::fill("usage", NO_USAGE),
    };
    let session_id = if own.replaces_session_id {
        Edit::set("session_id", &session_id)
    } else {
        Edit::fill("session_id", &session_id)
    };
    Ok(fields.edit(&[
        session_id,
        Edit::fill("model", r#""""#),
        usage,
        Edit::fill("steps", "[]"),
        Edit::set("node", &node),
    ]))
}

/// Adds the three counts of the node's API to a `usage` that has other names, such as `input_tokens`. `None` if it is no object.
fn complete_usage(usage: &str) -> Option<String> {
    let fields = JsonObject::parse(usage.as_bytes()).ok()?;
    if fields.is_empty() {
        return Some(NO_USAGE.to_owned());
    }
    let counts = Usage::from(TokenCounts::read(
        &json_tree::outline(usage.as_bytes()).ok()?,
    ));
    let counts = [
        ("prompt_tokens", counts.prompt_tokens.to_string()),
        ("completion_tokens", counts.completion_tokens.to_string()),
        ("total_tokens", counts.total_tokens.to_string()),
    ];
    let edits = counts.each_ref().map(|(name, json)| Edit::fill(name, json));
    String::from_utf8(fields.edit(&edits)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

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
