//! Reads JSON that others send, with a bound on memory. A parsed value needs up to a hundred times the bytes of its text, so the limit on
//! the length of a body does not protect a node.

use crate::text::excerpt;
use serde::Deserialize;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess,
    Visitor,
};
use serde_json::{Map, Value};
use std::borrow::Cow;
use std::fmt;

/// How much memory the structure of one value may need, beside its strings.
pub const MAX_OVERHEAD_BYTES: usize = 16 * 1_024 * 1_024;

/// The first allocation of an object and of a list, and what each further entry needs while its container grows.
const OBJECT_BYTES: usize = 640;
const LIST_BYTES: usize = 128;
const ENTRY_BYTES: usize = 64;

/// No text up to this length can exceed [`MAX_OVERHEAD_BYTES`], and most are shorter.
const SHORT_BYTES: usize = 16 * 1_024;

/// Up to this overhead, an [`outline`] is the whole value.
const WHOLE_OUTLINE_BYTES: usize = 1_024 * 1_024;

/// Any other one has so many levels, so many objects and lists on each level, and so many entries in each of them.
const OUTLINE_DEPTH: usize = 6;
const OUTLINE_WIDTH: usize = 128;

/// Parses a text into a type that keeps its structure, such as a [`Value`].
///
/// # Errors
/// If the text is no `T`, or its structure would need more than [`MAX_OVERHEAD_BYTES`].
pub fn parse<'a, T: Deserialize<'a>>(text: &'a [u8]) -> serde_json::Result<T> {
    parse_to_depth(text, usize::MAX)
}

/// The same for a type that keeps only the entries of the outer object or list, each as a text.
///
/// # Errors
/// As for [`parse`].
pub fn parse_shallow<'a, T: Deserialize<'a>>(text: &'a [u8]) -> serde_json::Result<T> {
    parse_to_depth(text, 1)
}

/// As [`parse`], after [`replace_lone_surrogates`].
///
/// # Errors
/// As for [`parse`].
pub fn parse_lossy<T: DeserializeOwned>(text: &[u8]) -> serde_json::Result<T> {
    parse(&replace_lone_surrogates(text))
}

/// Replaces each escape for half of a surrogate pair with `\ufffd`, which has the same length.
/// JavaScript writes one when it cuts a text inside an emoji, and serde_json rejects it.
pub fn replace_lone_surrogates(text: &[u8]) -> Cow<'_, [u8]> {
    const REPLACEMENT: &[u8] = br"\ufffd";
    const ESCAPE_BYTES: usize = REPLACEMENT.len();
    let unit_at = |place: usize| {
        let digits = text
            .get(place..place + ESCAPE_BYTES)?
            .strip_prefix(br"\u")?;
        u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
    };
    let mut replaced = Cow::Borrowed(text);
    let mut escape_end = 0;
    for start in memchr::memchr_iter(b'\\', text) {
        if start < escape_end {
            continue;
        }
        escape_end = start + 2;
        let end = start + ESCAPE_BYTES;
        match unit_at(start) {
            Some(0xd800..=0xdbff) if matches!(unit_at(end), Some(0xdc00..=0xdfff)) => {
                escape_end = end + ESCAPE_BYTES;
            }
            Some(0xd800..=0xdfff) => replaced.to_mut()[start..end].copy_from_slice(REPLACEMENT),
            _ => {}
        }
    }
    replaced
}

fn parse_to_depth<'a, T: Deserialize<'a>>(text: &'a [u8], depth: usize) -> serde_json::Result<T> {
    if text.len() > SHORT_BYTES && overhead_to_depth(text, depth) > MAX_OVERHEAD_BYTES {
        return Err(serde_json::Error::custom(
            "it has too many values to be read: the limit is about 250,000 values, or 20,000 objects",
        ));
    }
    serde_json::from_slice(text).map_err(shorten)
}

/// serde repeats all of a string that it does not expect, and then says what it has expected.
fn shorten(error: serde_json::Error) -> serde_json::Error {
    if !error.is_data() {
        return error;
    }
    let message = error.to_string();
    serde_json::Error::custom(match message.rsplit_once(", expected ") {
        Some((found, expected)) => format!("{}, expected {}", excerpt(found), excerpt(expected)),
        None => excerpt(&message),
    })
}

/// About how much memory the structure of a text needs when it is parsed.
pub fn overhead(text: &[u8]) -> usize {
    overhead_to_depth(text, usize::MAX)
}

fn overhead_to_depth(text: &[u8], max_depth: usize) -> usize {
    let (mut bytes, mut depth, mut place) = (0_usize, 0_usize, 0);
    while let Some(byte) = text.get(place) {
        place += 1;
        let added = match byte {
            b'"' => {
                place = end_of_string(text, place);
                0
            }
            b'{' | b'[' => {
                depth += 1;
                if *byte == b'{' {
                    OBJECT_BYTES
                } else {
                    LIST_BYTES
                }
            }
            b'}' | b']' => {
                depth = depth.saturating_sub(1);
                0
            }
            b',' => ENTRY_BYTES,
            _ => 0,
        };
        if depth <= max_depth {
            bytes = bytes.saturating_add(added);
        }
    }
    bytes
}

/// The place behind the string that has begun before `place`.
fn end_of_string(text: &[u8], mut place: usize) -> usize {
    while let Some(found) = text
        .get(place..)
        .and_then(|rest| memchr::memchr2(b'"', b'\\', rest))
    {
        place += found + 1;
        if text[place - 1] == b'"' {
            return place;
        }
        place += 1;
    }
    text.len()
}

/// Parses a text of any size, for a caller that looks at a few of its fields.
///
/// A text with few values is parsed whole. Of any other one, each object and list keeps its first entries, and what is nested deeply becomes null.
///
/// # Errors
/// If the text is no JSON.
pub fn outline(text: &[u8]) -> serde_json::Result<Value> {
    if text.len() <= SHORT_BYTES || overhead(text) <= WHOLE_OUTLINE_BYTES {
        return serde_json::from_slice(text);
    }
    let mut deserializer = serde_json::Deserializer::from_slice(text);
    let value = Outline(&mut [OUTLINE_WIDTH; OUTLINE_DEPTH]).deserialize(&mut deserializer)?;
    deserializer.end()?;
    Ok(value)
}

/// As [`outline`], after [`replace_lone_surrogates`].
///
/// # Errors
/// If the text is no JSON.
pub fn outline_lossy(text: &[u8]) -> serde_json::Result<Value> {
    outline(&replace_lone_surrogates(text))
}

/// How many objects and lists may still be kept on this level, and on each deeper one. So a large field hides none beside it.
struct Outline<'a>(&'a mut [usize]);

impl<'a> Outline<'a> {
    /// Counts an object or a list, and returns the levels below it. `None` if it is not kept.
    fn enter(self) -> Option<&'a mut [usize]> {
        let (left, deeper) = self.0.split_first_mut()?;
        *left = left.checked_sub(1)?;
        Some(deeper)
    }
}

impl<'de> DeserializeSeed<'de> for Outline<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Outline<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        let Some(deeper) = self.enter() else {
            return IgnoredAny.visit_seq(list).map(|_| Value::Null);
        };
        let mut items = Vec::new();
        while let Some(item) = list.next_element_seed(Outline(deeper))? {
            items.push(item);
            if items.len() == OUTLINE_WIDTH {
                IgnoredAny.visit_seq(list)?;
                break;
            }
        }
        Ok(items.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Value, A::Error> {
        let Some(deeper) = self.enter() else {
            return IgnoredAny.visit_map(object).map(|_| Value::Null);
        };
        let mut fields = Map::new();
        while let Some(name) = object.next_key()? {
            fields.insert(name, object.next_value_seed(Outline(deeper))?);
            if fields.len() == OUTLINE_WIDTH {
                IgnoredAny.visit_map(object)?;
                break;
            }
        }
        Ok(fields.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use serde_json::value::RawValue;
    use std::collections::BTreeMap;

    fn list(item: &str, count: usize) -> String {
        format!("[{}]", vec![item; count].join(","))
    }

    #[test]
    fn a_text_is_refused_by_its_structure_and_not_by_its_length() {
        for (text, is_read) in [
            (list("1", 250_000), true),
            (list("1", 300_000), false),
            (list(r#"{"a":1}"#, 20_000), true),
            (list(r#"{"a":1}"#, 30_000), false),
            (json!([r#"\"{[,"#.repeat(300_000)]).to_string(), true),
        ] {
            assert_eq!(
                parse::<Value>(text.as_bytes()).is_ok(),
                is_read,
                "{text:.20}"
            );
        }
        assert!(overhead("{".repeat(SHORT_BYTES).as_bytes()) < MAX_OVERHEAD_BYTES);
    }

    #[test]
    fn a_shallow_type_counts_only_its_own_entries() {
        let long = list("1", 300_000);
        let text = format!(r#"{{"a":{long},"b":2}}"#);
        let fields: BTreeMap<&str, &RawValue> = parse_shallow(text.as_bytes()).expect("two fields");
        assert_eq!(fields["b"].get(), "2");
        parse_shallow::<Vec<&RawValue>>(long.as_bytes()).expect_err("too many");
    }

    #[test]
    fn an_outline_has_the_fields_behind_a_large_one() {
        let choice = format!(
            r#"{{"logprobs":{{"content":{}}},"finish_reason":"abort"}}"#,
            list(r#"{"bytes":[1,2]}"#, 10_000)
        );
        let text = format!(
            r#"{{"choices":[{choice},{choice}],"tokens":{},"error":{{"code":500}}}}"#,
            list("1", 10_000)
        );
        let found = outline(text.as_bytes()).expect("JSON");
        assert_eq!(found["choices"][1]["finish_reason"], "abort");
        assert_eq!(found["error"], json!({"code": 500}));
        assert_eq!(found["tokens"], json!(vec![1; OUTLINE_WIDTH]));
        assert!(found.to_string().len() < 8 * 1_024);
        outline(&text.as_bytes()[..text.len() - 1]).expect_err("it ends early");
    }
}
