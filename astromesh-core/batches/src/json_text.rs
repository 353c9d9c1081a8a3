//! JSON that passes through as text. A parsed value would lose the order of its keys, which models follow, and would need many times
//! the memory.

use astromesh_core::json_tree;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};
use std::borrow::Cow;
use std::fmt;
use std::io::{self, BufRead};

/// A JSON object whose fields keep their order and their text.
#[derive(Debug, Default)]
pub(crate) struct RawObject<'a>(Vec<(String, Cow<'a, RawValue>)>);

impl<'a> RawObject<'a> {
    pub(crate) fn read(json: &'a [u8]) -> serde_json::Result<Self> {
        json_tree::parse_shallow(json)
    }

    pub(crate) fn remove(&mut self, name: &str) {
        self.0.retain(|(key, _)| key != name);
    }

    /// Replaces the value of a field, or adds the field at the end.
    pub(crate) fn set(&mut self, name: &str, value: &impl Serialize) {
        let value = Cow::Owned(raw(value));
        match self.0.iter_mut().rfind(|(key, _)| key == name) {
            Some((_, old)) => *old = value,
            None => self.0.push((name.to_owned(), value)),
        }
    }
}

impl<'de> Deserialize<'de> for RawObject<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Fields;
        impl<'de> Visitor<'de> for Fields {
            type Value = RawObject<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a JSON object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut fields = Vec::new();
                while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
                    fields.push((name, Cow::Borrowed(value)));
                }
                Ok(RawObject(fields))
            }
        }
        deserializer.deserialize_map(Fields)
    }
}

impl Serialize for RawObject<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

/// The JSON text of a value.
pub(crate) fn raw(value: &impl Serialize) -> Box<RawValue> {
    to_raw_value(value).expect("text keys and finite numbers always make JSON")
}

/// The same JSON on one line, as a file of JSON Lines needs it.
pub(crate) fn on_one_line(json: Box<RawValue>) -> Box<RawValue> {
    if !json.get().contains(['\n', '\r']) {
        return json;
    }
    // A string cannot contain a line break, so the space at the ends of a line is never part of one.
    let lines = json.get().split(['\n', '\r']).map(str::trim_ascii);
    RawValue::from_string(lines.collect()).expect("only space between tokens is removed")
}

/// Appends the next JSON object of a file to `text`, up to the end of its last line. Earlier releases stored the answers of servers
/// that indent their JSON on several lines.
pub(crate) fn read_object(file: &mut impl BufRead, text: &mut Vec<u8>) -> io::Result<()> {
    let mut depth = 0;
    loop {
        let start = text.len();
        if file.read_until(b'\n', text)? == 0 {
            return Ok(());
        }
        depth += opened_brackets(&text[start..]);
        if depth <= 0 {
            return Ok(());
        }
    }
}

/// How many more brackets a line opens than it closes.
fn opened_brackets(line: &[u8]) -> i64 {
    let (mut opened, mut is_in_string, mut bytes) = (0, false, line.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => drop(bytes.next()),
            b'"' => is_in_string = !is_in_string,
            b'{' | b'[' if !is_in_string => opened += 1,
            b'}' | b']' if !is_in_string => opened -= 1,
            _ => {}
        }
    }
    opened
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_changed_fields_of_an_object_change() {
        let json = br#"{"z":{"b":1.50,"a":"\ud83d"},"gone":1,"id":1e999}"#;
        let mut object = RawObject::read(json).expect("an object");
        object.remove("gone");
        object.set("new", &true);
        let expected = r#"{"z":{"b":1.50,"a":"\ud83d"},"id":1e999,"new":true}"#;
        assert_eq!(raw(&object).get(), expected);
    }

    #[test]
    fn indented_json_is_read_whole_and_written_on_one_line() {
        let first = "{\r\n  \"a\": \" }\\\"\\n \",\n\t\"b\": [\n 1,\n 2\n ]\n}\n";
        let (file, mut text) = (format!("{first}{{}}\n"), Vec::new());
        read_object(&mut file.as_bytes(), &mut text).expect("it is in memory");
        assert_eq!(text, first.as_bytes());
        let json = on_one_line(serde_json::from_slice(&text).expect("JSON"));
        assert_eq!(json.get(), r#"{"a": " }\"\n ","b": [1,2]}"#);
    }
}
