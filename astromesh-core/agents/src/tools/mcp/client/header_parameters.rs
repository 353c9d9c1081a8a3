//! The parameters of a tool that its schema marks with `x-mcp-header`. A call repeats them in headers.

use super::super::header_value;
use hyper::header::{HeaderMap, HeaderName};
use serde_json::Value;
use std::collections::HashSet;

/// The protocol requires that a client leaves out a tool with an invalid mark.
///
/// # Errors
/// Why a mark in this schema is invalid.
pub(super) fn check(schema: &Value) -> Result<(), &'static str> {
    check_properties(schema, &mut HashSet::new())
}

fn check_properties(schema: &Value, names: &mut HashSet<HeaderName>) -> Result<(), &'static str> {
    let is_plain = |kind: &Value| matches!(kind.as_str(), Some("string" | "integer" | "boolean"));
    for (_, property) in schema["properties"].as_object().into_iter().flatten() {
        let Some(mark) = property.get("x-mcp-header") else {
            check_properties(property, names)?;
            continue;
        };
        let name = mark.as_str().and_then(|name| name.parse().ok());
        if !names.insert(name.ok_or("an x-mcp-header is no name of a header")?) {
            return Err("two parameters have the same x-mcp-header");
        }
        let has_plain_type = match &property["type"] {
            Value::Array(kinds) => kinds.iter().all(|kind| is_plain(kind) || kind == "null"),
            kind => is_plain(kind),
        };
        if !has_plain_type {
            return Err("a parameter with x-mcp-header is no string, integer or boolean");
        }
    }
    Ok(())
}

/// Repeats arguments in headers where the schema asks for it with `x-mcp-header`: proxies route by them.
pub(super) fn repeat_arguments(schema: &Value, arguments: &Value, headers: &mut HeaderMap) {
    for (name, schema) in schema["properties"].as_object().into_iter().flatten() {
        let argument = &arguments[name];
        let field = schema["x-mcp-header"].as_str();
        let field = field.and_then(|field| format!("mcp-param-{field}").parse::<HeaderName>().ok());
        match (field, argument) {
            (_, Value::Null) => {}
            (Some(field), Value::String(text)) => drop(headers.insert(field, header_value(text))),
            (Some(field), other) => drop(headers.insert(field, header_value(&other.to_string()))),
            (None, _) => repeat_arguments(schema, argument, headers),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_mark_is_a_unique_token_on_a_plain_parameter() {
        let marked = |name: &str, kind: &str| json!({"type": kind, "x-mcp-header": name});
        let inner = json!({"type": "object", "properties": {"b": marked("region", "integer")}});
        for (properties, is_valid) in [
            (json!({"a": marked("Zone", "string"), "c": inner}), true),
            (json!({"a": marked("Region", "string"), "c": inner}), false),
            (json!({"a": marked("My Region", "string")}), false),
            (json!({"a": marked("", "string")}), false),
            (json!({"a": marked("Price", "number")}), false),
            (json!({"a": {"type": "string", "x-mcp-header": 7}}), false),
        ] {
            assert_eq!(
                check(&json!({ "properties": properties })).is_ok(),
                is_valid,
                "{properties}"
            );
        }
    }
}
