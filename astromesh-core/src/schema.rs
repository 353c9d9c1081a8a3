//! Types that stand in JSON Schemas for values which have their own parsers. Only tests compile this module.

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use std::borrow::Cow;

/// An amount of disk space.
pub(crate) struct Size;

impl JsonSchema for Size {
    fn schema_name() -> Cow<'static, str> {
        "Size".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "description": "A number of bytes, or a text with a unit, such as 100GB.",
            "type": ["integer", "string"],
            "minimum": 0,
        })
    }
}

/// The question in the request for a run.
pub(crate) struct Query;

impl JsonSchema for Query {
    fn schema_name() -> Cow<'static, str> {
        "Query".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let part = json_schema!({
            "title": "ContentPart",
            "type": "object",
            "properties": {"type": {"type": "string"}},
            "required": ["type"],
        });
        json_schema!({
            "description": "A text, or a list of content parts in the format of Chat Completions.",
            "anyOf": [{"type": "string"}, {"type": "array", "items": part, "minItems": 1}],
        })
    }
}
