//! Adds the fields of the node to the JSON answer of an agent's server. The answer is edited as text, so that everything else stays as the
//! server wrote it: the order of keys, the digits of numbers, and white space.

use astromesh_core::api::Usage;
use astromesh_core::json_tree;
use astromesh_core::model_api::token_counts::TokenCounts;
use astromesh_core::text::excerpt;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;
use std::fmt;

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

/// The fields of an object in their order, with the text of each value.
struct Fields<'a>(Vec<(String, &'a RawValue)>);

/// A field that an object must have.
struct Wanted<'a> {
    name: &'a str,
    /// Its value as JSON.
    text: &'a str,
    /// Whether this also replaces a value that is not `null`.
    replaces: bool,
}

/// Returns the answer with the fields of the node, or what is wrong with it.
pub(crate) fn complete(answer: &[u8], own: &NodeFields<'_>) -> Result<Vec<u8>, String> {
    let fields: Fields<'_> = json_tree::parse_shallow(answer)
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
    let wanted = [
        ("session_id", &*session_id, own.replaces_session_id),
        ("model", r#""""#, false),
        (
            "usage",
            usage.as_deref().unwrap_or(NO_USAGE),
            usage.is_some(),
        ),
        ("steps", "[]", false),
        ("node", &*node, true),
    ];
    let wanted = wanted.map(|(name, text, replaces)| Wanted {
        name,
        text,
        replaces,
    });
    Ok(fields.edit(answer, &wanted))
}

/// Adds the three counts of the node's API to a `usage` that has other names, such as `input_tokens`. `None` if it is no object.
fn complete_usage(usage: &str) -> Option<String> {
    let fields: Fields<'_> = json_tree::parse_shallow(usage.as_bytes()).ok()?;
    if fields.0.is_empty() {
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
    let wanted = counts.each_ref().map(|(name, text)| Wanted {
        name,
        text,
        replaces: false,
    });
    String::from_utf8(fields.edit(usage.as_bytes(), &wanted)).ok()
}

impl Fields<'_> {
    /// The text of a value. If a name occurs twice, the last field counts.
    fn get(&self, wanted: &str) -> Option<&str> {
        let (_, value) = self.0.iter().rfind(|(name, _)| name == wanted)?;
        Some(value.get())
    }

    /// Returns the text of the object that has these fields, at least one, with the `wanted` ones. Missing fields are appended.
    fn edit(&self, object: &[u8], wanted: &[Wanted<'_>]) -> Vec<u8> {
        let mut edited = Vec::with_capacity(object.len() + 256);
        let mut copied = 0;
        for (name, value) in &self.0 {
            let value = value.get();
            let field = wanted.iter().find(|field| field.name == name);
            let field = field.filter(|field| field.replaces || value == "null");
            // Each value is a slice of the object.
            let start = value.as_ptr().addr() - object.as_ptr().addr();
            edited.extend_from_slice(&object[copied..start]);
            edited.extend_from_slice(field.map_or(value, |field| field.text).as_bytes());
            copied = start + value.len();
        }
        for Wanted { name, text, .. } in wanted {
            if self.get(name).is_none() {
                edited.extend_from_slice(format!(",\"{name}\":{text}").as_bytes());
            }
        }
        edited.extend_from_slice(&object[copied..]);
        edited
    }
}

impl<'de> Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Fields<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(field) = map.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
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
