//! Edits a JSON object as text, so that everything else stays as its sender wrote it. A parsed value would lose the digits of numbers
//! and the order of keys, which models follow, and would need many times the memory.

use crate::json_tree;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde::{Serialize, Serializer};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;

/// A JSON object whose fields keep their order and their text. If a name occurs twice, the last field counts.
///
/// [`to_vec`](Self::to_vec) also keeps the white space between the fields. serde writes the object without that.
#[derive(Clone, Debug)]
pub struct JsonObject<'a> {
    /// The text up to and including the opening brace.
    start: &'a [u8],
    fields: Vec<Field<'a>>,
    /// The text after the last value.
    end: &'a [u8],
}

#[derive(Clone, Debug)]
struct Field<'a> {
    name: String,
    /// The text between the previous value and this one. `None` for a new field.
    label: Option<&'a [u8]>,
    value: Cow<'a, RawValue>,
}

/// The names and values of an object in their order.
struct Entries<'a>(Vec<(String, &'a RawValue)>);

impl<'a> JsonObject<'a> {
    /// Reads an object, however many values its fields contain.
    ///
    /// # Errors
    /// If the text is no JSON object, or has too many fields.
    pub fn parse(text: &'a [u8]) -> serde_json::Result<Self> {
        Ok(Self::new(text, json_tree::parse_shallow(text)?))
    }

    /// The same for a caller that needs the [`value`](Self::value) of any field. Of a name that occurs several times, only the last
    /// field is kept: [`set`](Self::set) would write a long value into each of them.
    ///
    /// # Errors
    /// Also if the object has too many values to be parsed.
    pub fn parse_deep(text: &'a [u8]) -> serde_json::Result<Self> {
        let mut object = Self::new(text, json_tree::parse(text)?);
        let mut names = BTreeSet::new();
        object.fields.reverse();
        object.fields.retain(|it| names.insert(it.name.clone()));
        object.fields.reverse();
        Ok(object)
    }

    fn new(text: &'a [u8], entries: Entries<'a>) -> Self {
        let mut read = text.len() - text.trim_ascii_start().len() + "{".len();
        let (start, mut fields) = (&text[..read], Vec::with_capacity(entries.0.len()));
        for (name, value) in entries.0 {
            // Each value is a slice of the text.
            let place = value.get().as_ptr().addr() - text.as_ptr().addr();
            fields.push(Field {
                name,
                label: Some(&text[read..place]),
                value: Cow::Borrowed(value),
            });
            read = place + value.get().len();
        }
        let end = &text[read..];
        Self { start, fields, end }
    }

    /// Whether it has no field.
    pub fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    /// The text of a field's value.
    pub fn get(&self, name: &str) -> Option<&str> {
        let field = self.fields.iter().rfind(|field| field.name == name)?;
        Some(field.value.get())
    }

    /// The value of a field. It is null if there is none, or if it has too many values to be parsed.
    pub fn value(&self, name: &str) -> Value {
        parse_or_default(self.get(name))
    }

    /// Replaces the value of a field, or adds the field at the end.
    pub fn set(&mut self, name: &str, value: &(impl Serialize + ?Sized)) {
        self.replace(name, &raw(value), |_| true);
    }

    /// The same if the field is missing or `null`.
    pub fn fill(&mut self, name: &str, value: &(impl Serialize + ?Sized)) {
        self.replace(name, &raw(value), |old| old == "null");
    }

    fn replace(&mut self, name: &str, value: &RawValue, may_replace: fn(&str) -> bool) {
        for field in &mut self.fields {
            if field.name == name && may_replace(field.value.get()) {
                field.value = Cow::Owned(value.to_owned());
            }
        }
        if self.get(name).is_none() {
            self.fields.push(Field {
                name: name.to_owned(),
                label: None,
                value: Cow::Owned(value.to_owned()),
            });
        }
    }

    /// Removes a field.
    pub fn remove(&mut self, name: &str) {
        self.fields.retain(|field| field.name != name);
    }

    /// Removes a field, and returns its [`value`](Self::value).
    pub fn take(&mut self, name: &str) -> Value {
        let value = self.value(name);
        self.remove(name);
        value
    }

    /// Adds an element to the list in a field. Any other value there counts as an empty list.
    pub fn push(&mut self, name: &str, element: &Value) {
        let mut list: Vec<Box<RawValue>> = parse_or_default(self.get(name));
        list.push(raw(element));
        self.set(name, &list);
    }

    /// Removes the last element of such a list, and returns it. It is null if there is none.
    pub fn pop(&mut self, name: &str) -> Value {
        let mut list: Vec<Box<RawValue>> = parse_or_default(self.get(name));
        let last = list.pop();
        self.set(name, &list);
        parse_or_default(last.as_deref().map(RawValue::get))
    }

    /// The text of the object after the edits.
    pub fn to_vec(&self) -> Vec<u8> {
        let value_bytes: usize = self.fields.iter().map(|it| it.value.get().len()).sum();
        let mut text = Vec::with_capacity(value_bytes + 256);
        text.extend_from_slice(self.start);
        for (place, field) in self.fields.iter().enumerate() {
            match field.label {
                // The fields before it may have been removed.
                Some(label) if place == 0 => {
                    let without_comma = label.trim_ascii_start().strip_prefix(b",");
                    text.extend_from_slice(without_comma.unwrap_or(label));
                }
                Some(label) => text.extend_from_slice(label),
                None => {
                    if place > 0 {
                        text.push(b',');
                    }
                    text.extend_from_slice(raw(&field.name).get().as_bytes());
                    text.push(b':');
                }
            }
            text.extend_from_slice(field.value.get().as_bytes());
        }
        text.extend_from_slice(self.end);
        text
    }
}

/// The JSON text of a value.
///
/// # Panics
/// If the value has a map whose keys are no text.
pub fn raw(value: &(impl Serialize + ?Sized)) -> Box<RawValue> {
    to_raw_value(value).expect("text keys and finite numbers always make JSON")
}

fn parse_or_default<'a, T: Deserialize<'a> + Default>(json: Option<&'a str>) -> T {
    let parsed = json.and_then(|json| json_tree::parse(json.as_bytes()).ok());
    parsed.unwrap_or_default()
}

impl Default for JsonObject<'_> {
    fn default() -> Self {
        Self::new(b"{}", Entries(Vec::new()))
    }
}

impl Serialize for JsonObject<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.fields.iter().map(|it| (&it.name, &it.value)))
    }
}

impl<'de> Deserialize<'de> for Entries<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Entries<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(entry) = map.next_entry()? {
            self.0.push(entry);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edited(text: &str, edit: impl Fn(&mut JsonObject<'_>)) -> String {
        let mut object = JsonObject::parse(text.as_bytes()).expect("an object");
        edit(&mut object);
        String::from_utf8(object.to_vec()).expect("text")
    }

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
            assert_eq!(edited(object, |it| it.set("id", "s")), expected);
            assert_eq!(edited(object, |it| it.fill("id", "s")), expected);
        }
        assert_eq!(
            edited(r#"{"id":1}"#, |it| it.fill("id", "s")),
            r#"{"id":1}"#
        );
        for other in ["", "[]", "{"] {
            JsonObject::parse(other.as_bytes()).expect_err(other);
        }
    }

    #[test]
    fn any_fields_can_be_removed() {
        let (text, names) = (r#"{ "a": 1 , ",": [2],"c":3 , "a":4 }"#, ["a", ",", "c"]);
        for subset in 0..1 << names.len() {
            let removed = (0..names.len()).filter(|place| subset >> place & 1 == 1);
            let removed: Vec<&str> = removed.map(|place| names[place]).collect();
            let found = edited(text, |object| {
                removed.iter().for_each(|name| object.remove(name));
                object.set("new", &5);
            });
            let mut expected: Value = serde_json::from_str(text).expect("JSON");
            let fields = expected.as_object_mut().expect("an object");
            fields.retain(|name, _| !removed.contains(&name.as_str()));
            expected["new"] = 5.into();
            assert_eq!(serde_json::from_str(&found).ok(), Some(expected), "{found}");
        }
    }

    #[test]
    fn a_repeated_name_does_not_multiply_an_edited_list() {
        let json = br#"{"list":0,"a":1,"list":0,"list":["long"]}"#;
        let mut object = JsonObject::parse_deep(json).expect("an object");
        object.push("list", &2.into());
        assert_eq!(object.to_vec(), br#"{"a":1,"list":["long",2]}"#);
    }

    #[test]
    fn only_the_changed_fields_of_an_object_change() {
        let json = br#"{"z":{"b":1.50,"a":"\ud83d"},"gone":1,"id":1e999}"#;
        let mut object = JsonObject::parse(json).expect("an object");
        object.remove("gone");
        object.set("new", &true);
        let expected = r#"{"z":{"b":1.50,"a":"\ud83d"},"id":1e999,"new":true}"#;
        assert_eq!(raw(&object).get(), expected);
        assert_eq!(object.to_vec(), expected.as_bytes());
    }
}
