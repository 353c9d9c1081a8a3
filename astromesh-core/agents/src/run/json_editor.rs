//! Edits a JSON object as text, so that everything else stays as its sender wrote it: the order of
//! keys, the digits of numbers, and white space.

use astromesh_core::json_tree;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;
use std::fmt;

/// The text of a JSON object.
pub(crate) struct JsonObject<'a> {
    text: &'a [u8],
    fields: Fields<'a>,
}

/// The fields of an object in their order, with the text of each value.
struct Fields<'a>(Vec<(String, &'a RawValue)>);

/// A field that an object must have.
pub(crate) struct Edit<'a> {
    name: &'static str,
    json: &'a str,
    replaces: bool,
}

/// Returns the object with this text in the field `name`. Fails if it is no JSON object.
pub(crate) fn with_text(
    object: &[u8],
    name: &'static str,
    text: &str,
) -> serde_json::Result<Vec<u8>> {
    let json = Value::from(text).to_string();
    Ok(JsonObject::parse(object)?.edit(&[Edit::set(name, &json)]))
}

impl<'a> Edit<'a> {
    /// Gives the field this value.
    pub(crate) fn set(name: &'static str, json: &'a str) -> Self {
        Self {
            name,
            json,
            replaces: true,
        }
    }

    /// Gives the field this value if it is missing or `null`.
    pub(crate) fn fill(name: &'static str, json: &'a str) -> Self {
        Self {
            name,
            json,
            replaces: false,
        }
    }
}

impl<'a> JsonObject<'a> {
    pub(crate) fn parse(text: &'a [u8]) -> serde_json::Result<Self> {
        let fields = json_tree::parse_shallow(text)?;
        Ok(Self { text, fields })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.fields.0.is_empty()
    }

    /// The text of a value. If a name occurs twice, the last field counts.
    pub(crate) fn get(&self, wanted: &str) -> Option<&str> {
        let (_, value) = self.fields.0.iter().rfind(|(name, _)| name == wanted)?;
        Some(value.get())
    }

    /// Returns the text after these edits. Missing fields are appended.
    pub(crate) fn edit(&self, edits: &[Edit<'_>]) -> Vec<u8> {
        let text = self.text;
        let mut edited = Vec::with_capacity(text.len() + 256);
        let mut copied = text.len() - text.trim_ascii_start().len() + "{".len();
        edited.extend_from_slice(&text[..copied]);
        for (name, value) in &self.fields.0 {
            let old = value.get();
            let new = match edits.iter().find(|edit| edit.name == name) {
                Some(edit) if edit.replaces || old == "null" => edit.json,
                _ => old,
            };
            // Each value is a slice of the text.
            let start = old.as_ptr().addr() - text.as_ptr().addr();
            edited.extend_from_slice(&text[copied..start]);
            edited.extend_from_slice(new.as_bytes());
            copied = start + old.len();
        }
        let mut comma = if self.is_empty() { "" } else { "," };
        for Edit { name, json, .. } in edits {
            if self.get(name).is_none() {
                edited.extend_from_slice(format!("{comma}\"{name}\":{json}").as_bytes());
                comma = ",";
            }
        }
        edited.extend_from_slice(&text[copied..]);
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

    #[test]
    fn a_field_is_replaced_or_appended() {
        for (object, expected) in [
            (" { } ", r#" {"id":"s" } "#),
            (r#"{"a": 1.10}"#, r#"{"a": 1.10,"id":"s"}"#),
            (
                r#"{"id": null, "a": {"id": 1}}"#,
                r#"{"id": "s", "a": {"id": 1}}"#,
            ),
        ] {
            let edited = with_text(object.as_bytes(), "id", "s").expect("an object");
            assert_eq!(String::from_utf8_lossy(&edited), expected);
        }
        for other in ["", "[]", "{"] {
            with_text(other.as_bytes(), "id", "s").expect_err(other);
        }
    }
}
