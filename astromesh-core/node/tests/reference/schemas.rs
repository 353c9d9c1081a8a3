//! Derives the schemas of bodies from their types.

use schemars::generate::SchemaSettings;
use schemars::transform::{RecursiveTransform, ReplaceBoolSchemas};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

/// Returns the schema of a body, and adds the named schemas to which it refers.
pub(super) type SchemaOf = fn(&mut Schemas) -> Value;

/// The named schemas of the document. A field with a default is optional when a node reads it, and always there when a node writes it.
pub(super) struct Schemas {
    reading: SchemaGenerator,
    writing: SchemaGenerator,
}

/// The schema of all that a node accepts as a `T`.
pub(super) fn read<T: JsonSchema>(schemas: &mut Schemas) -> Value {
    schemas.reading.subschema_for::<T>().into()
}

/// The schema of what a node writes for a `T`.
pub(super) fn written<T: JsonSchema>(schemas: &mut Schemas) -> Value {
    schemas.writing.subschema_for::<T>().into()
}

impl Schemas {
    pub(super) fn new() -> Self {
        // Code generators understand `{}` better than `true`.
        let mut no_booleans = ReplaceBoolSchemas::default();
        no_booleans.skip_additional_properties = true;
        let settings = SchemaSettings::draft2020_12()
            .with(|settings| settings.definitions_path = "/components/schemas".into())
            .with_transform(no_booleans)
            .with_transform(RecursiveTransform(plain_description))
            .with_transform(RecursiveTransform(constants_as_enum));
        Self {
            reading: settings.clone().for_deserialize().into_generator(),
            writing: settings.for_serialize().into_generator(),
        }
    }

    pub(super) fn into_definitions(mut self) -> Map<String, Value> {
        let mut all = self.writing.take_definitions(true);
        for (name, schema) in self.reading.take_definitions(true) {
            let known = all.entry(&name).or_insert_with(|| schema.clone());
            assert_eq!(*known, schema, "{name} needs a name for each direction");
        }
        all
    }
}

/// Turns a choice of constants into an `enum`, and lists their meanings in its description. The clients of openapi-python-client
/// accept only the first constant of a `oneOf`.
fn constants_as_enum(schema: &mut Schema) {
    let Some(Value::Array(variants)) = schema.get("oneOf") else {
        return;
    };
    let names: Option<Vec<&str>> = variants.iter().map(|it| it["const"].as_str()).collect();
    let Some(names) = names else { return };
    let summary = schema.get("description").and_then(Value::as_str);
    let mut description = format!("{}\n", summary.unwrap_or_default());
    for (name, variant) in names.iter().zip(variants) {
        let meaning = variant["description"].as_str().unwrap_or_default();
        description += &format!("\n- `{name}`: {meaning}");
    }
    *schema = json!({"type": "string", "enum": names, "description": description})
        .try_into()
        .expect("an object is a schema");
}

/// Turns a doc comment into a text for readers who do not know Rust.
pub(super) fn plain_description(schema: &mut Schema) {
    let Some(Value::String(text)) = schema.get_mut("description") else {
        return;
    };
    let paragraphs = text.split("\n\n").map(|lines| lines.replace('\n', " "));
    let joined = paragraphs.collect::<Vec<_>>().join("\n\n");
    let without_links = joined.replace("[`", "`").replace("`]", "`");
    *text = without_links.replace("`None`", "`null`");
}
