//! JSON Schemas of the configuration files, and the types that stand in schemas for values which have their own parsers.
//!
//! Only tests compile this module. They write the schemas to `docs/`.

use crate::agent::AgentSpec;
use crate::config_file::FileContent;
use crate::settings::RuntimeSpec;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use std::borrow::Cow;

/// The schema of `runtime.yaml`, as its types derive it.
pub fn runtime_file(generator: SchemaGenerator) -> Schema {
    generator.into_root_schema_for::<FileContent<RuntimeSpec>>()
}

/// The schema of an agent file, as its types derive it.
pub fn agent_file(generator: SchemaGenerator) -> Schema {
    generator.into_root_schema_for::<FileContent<AgentSpec>>()
}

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
