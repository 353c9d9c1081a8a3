//! The JSON Schemas of `runtime.yaml` and of agent files: what their types derive, and the rules that the reader of the files adds.

use super::schemas::plain_description;
use astromesh_core::config::file_schemas::{agent_file, runtime_file};
use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Value, json};

pub(super) fn runtime() -> Value {
    let mut schema = finish(runtime_file(generator()), "RuntimeConfig");
    schema["title"] = "runtime.yaml".into();
    schema["description"] = "The settings of an Astromesh node.".into();
    // The keys of this map are the variants of an enum, which has their descriptions.
    let definitions = &mut schema["definitions"];
    let variants = definitions["Service"]["oneOf"].clone();
    let services = &mut definitions["RuntimeSpec"]["properties"]["services"];
    services["additionalProperties"] = false.into();
    for variant in variants.as_array().unwrap() {
        let switch = json!({"description": variant["description"], "type": ["boolean", "null"], "default": true});
        services["properties"][variant["const"].as_str().unwrap()] = switch;
    }
    // These defaults depend on the machine.
    for (section, name) in [("Api", "threads"), ("HttpLimits", "all_bodies_bytes")] {
        let setting = &mut schema["definitions"][section]["properties"][name];
        setting.as_object_mut().unwrap().remove("default");
    }
    schema
}

pub(super) fn agent() -> Value {
    let mut schema = finish(agent_file(generator()), "Agent");
    schema["title"] = "NAME.agent.yaml".into();
    schema["description"] = "An agent of an Astromesh node.".into();
    schema["required"] = json!(["apiVersion", "kind", "metadata", "spec"]);
    let definitions = &mut schema["definitions"];
    definitions["FileMetadata"]["required"] = json!(["name"]);
    let with = |key: &str| json!({"required": [key], "properties": {key: {"type": "object"}}});
    definitions["AgentSpec"]["oneOf"] = json!([with("model"), with("http")]);
    schema
}

/// Editors support draft 7 best.
fn generator() -> SchemaGenerator {
    SchemaSettings::draft07()
        .with_transform(RecursiveTransform(plain_description))
        .with_transform(RecursiveTransform(readable_default))
        .with_transform(RecursiveTransform(keys_without_values))
        .into_generator()
}

fn finish(schema: Schema, kind: &str) -> Value {
    let mut schema = schema.to_value();
    schema["properties"]["apiVersion"] = json!({"const": "astromesh/v1"});
    schema["properties"]["kind"] = json!({"const": kind});
    // Each `Duration` in a file is read by `config_file::duration`.
    schema["definitions"]["Duration"] = json!({
        "description": "A time above 0: a number of seconds, or a number with the unit ms, s, m, h or d.",
        "type": ["number", "string"],
        "exclusiveMinimum": 0,
        "pattern": r"^\s*[0-9.]+\s*(ms|s|m|h|d)?\s*$",
    });
    schema
}

/// Writes a default as users would, and leaves out those that mean "not set".
fn readable_default(schema: &mut Schema) {
    // The comment of a limit ends with its default in Rust.
    if let Some(Value::String(text)) = schema.get_mut("description") {
        text.truncate(text.find("\n\n Default: `").unwrap_or(text.len()));
    }
    let default = match schema.remove("default") {
        Some(Value::Object(time)) if time.contains_key("secs") => match time["nanos"].as_f64() {
            Some(nanos) if nanos > 0.0 => json!(time["secs"].as_f64().unwrap() + nanos / 1e9),
            _ => time["secs"].clone(),
        },
        None | Some(Value::Null) => return,
        Some(text) if text == "" => return,
        Some(default) => default,
    };
    schema.insert("default".to_owned(), default);
}

/// A key without a value counts as absent, so each optional key may be `null`.
fn keys_without_values(schema: &mut Schema) {
    let required = schema.get("required").and_then(Value::as_array);
    let required = required.cloned().unwrap_or_default();
    let Some(Value::Object(properties)) = schema.get_mut("properties") else {
        return;
    };
    for (name, property) in properties {
        let is_optional = !required.iter().any(|key| key == name);
        let Some(property) = property.as_object_mut().filter(|_| is_optional) else {
            continue;
        };
        if let Some(kind) = property.get_mut("type").filter(|kind| kind.is_string()) {
            *kind = json!([kind, "null"]);
        }
        // Draft 7 has a reference with a description in `allOf`.
        let wrapped = property.remove("allOf").map(|all| all[0].clone());
        let plain = property.remove("$ref").map(|name| json!({"$ref": name}));
        if let Some(reference) = wrapped.or(plain) {
            property.insert("anyOf".to_owned(), json!([reference, {"type": "null"}]));
        }
    }
}
