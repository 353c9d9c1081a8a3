//! Schemas of tools in the form that the strictest model servers accept.

use serde_json::{Value, json as value};

/// The arguments of a tool as a schema with the fields that OpenAI requires: `properties` of an object and `items` of a list.
/// Without them it rejects each request that offers the tool, even if no model calls it.
pub(super) fn complete(arguments: &Value) -> Value {
    let mut schema = match arguments {
        Value::Object(_) => arguments.clone(),
        _ => value!({}),
    };
    if schema["type"].is_null() {
        schema["type"] = value!("object");
    }
    add_missing(&mut schema);
    schema
}

fn add_missing(schema: &mut Value) {
    match schema {
        Value::Array(parts) => parts.iter_mut().for_each(add_missing),
        Value::Object(fields) => {
            for (kind, field) in [("object", "properties"), ("array", "items")] {
                let has_kind = match fields.get("type") {
                    Some(Value::String(only)) => only == kind,
                    Some(Value::Array(several)) => several.iter().any(|one| one == kind),
                    _ => false,
                };
                // Some servers write an empty list of arguments as null.
                if has_kind && fields.get(field).is_none_or(Value::is_null) {
                    fields.insert(field.to_owned(), value!({}));
                }
            }
            fields.retain(|name, value| name != "required" || !value.is_null());
            fields.values_mut().for_each(add_missing);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schemas_have_the_fields_that_openai_requires() {
        let empty = value!({"type": "object", "properties": {}});
        for without_arguments in [
            value!({"type": "object"}),
            value!({"type": "object", "properties": null, "required": null}),
            value!({}),
            Value::Null,
        ] {
            assert_eq!(complete(&without_arguments), empty, "{without_arguments}");
        }
        let nested = value!({"type": "object", "properties": {
            "names": {"type": ["array", "null"]},
            "type": {"anyOf": [{"type": "array"}, {"type": "string"}]},
        }, "required": ["names"]});
        let expected = value!({"type": "object", "properties": {
            "names": {"type": ["array", "null"], "items": {}},
            "type": {"anyOf": [{"type": "array", "items": {}}, {"type": "string"}]},
        }, "required": ["names"]});
        assert_eq!(complete(&nested), expected);
        assert_eq!(complete(&expected), expected);
    }
}
