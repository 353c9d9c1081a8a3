//! Adds the fields of the node to the JSON answer of an agent's server. The answer is edited as text, so that everything else stays as the
//! server wrote it: the order of keys, the digits of numbers, and white space.

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;
use std::fmt;

/// The fields that are added if the server leaves them out, besides `session_id`.
const DEFAULTS: [(&str, &str); 3] = [
    ("model", r#""""#),
    (
        "usage",
        r#"{"prompt_tokens":0,"completion_tokens":0,"total_tokens":0}"#,
    ),
    ("steps", "[]"),
];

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

/// Returns the answer with the fields of the node, or what is wrong with it.
pub(crate) fn complete(answer: &[u8], own: &NodeFields<'_>) -> Result<Vec<u8>, String> {
    let Fields(fields) = serde_json::from_slice(answer)
        .map_err(|error| format!("returned something other than a JSON object: {error}"))?;
    let find = |wanted: &str| fields.iter().rfind(|(name, _)| name == wanted);
    if !find("answer").is_some_and(|(_, value)| value.get().starts_with('"')) {
        return Err("returned JSON without the string answer".to_owned());
    }
    let [node, session_id] = [own.node, own.session_id].map(|text| Value::from(text).to_string());
    let mut completed = Vec::with_capacity(answer.len() + 256);
    let mut copied = 0;
    for (name, value) in &fields {
        let text = match name.as_str() {
            "node" => &node,
            "session_id" if own.replaces_session_id => &session_id,
            _ => value.get(),
        };
        // Each value is a slice of the answer.
        let start = value.get().as_ptr().addr() - answer.as_ptr().addr();
        completed.extend_from_slice(&answer[copied..start]);
        completed.extend_from_slice(text.as_bytes());
        copied = start + value.get().len();
    }
    let all = [("session_id", &*session_id)].into_iter().chain(DEFAULTS);
    for (name, text) in all.chain([("node", &*node)]) {
        if find(name).is_none() {
            completed.extend_from_slice(format!(",\"{name}\":{text}").as_bytes());
        }
    }
    completed.extend_from_slice(&answer[copied..]);
    Ok(completed)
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
}
