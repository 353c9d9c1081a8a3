//! Reads and writes fields that need more than serde's defaults.

use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde::ser::{Serialize, Serializer};
use serde_json::{Map, Value};
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

/// A JSON object. A derived type alone would also accept a list of its fields.
pub(crate) struct Object<T>(pub(crate) T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Self, D::Error> {
        struct FieldsVisitor<T>(PhantomData<T>);

        impl<'de, T: Deserialize<'de>> Visitor<'de> for FieldsVisitor<T> {
            type Value = T;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<T, A::Error> {
                T::deserialize(MapAccessDeserializer::new(fields))
            }
        }

        json.deserialize_map(FieldsVisitor(PhantomData)).map(Self)
    }
}

pub(crate) fn object<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    json: D,
) -> Result<T, D::Error> {
    Object::deserialize(json).map(|Object(fields)| fields)
}

/// Rejects `null`, which `Option` alone would take for a missing field.
pub(crate) fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    json: D,
) -> Result<Option<T>, D::Error> {
    object(json).map(Some)
}

/// Writes the fields of an extension that this release does not know, which are kept as the text of an object.
pub(crate) fn write_more<S: Serializer>(
    more: &Option<Arc<str>>,
    json: S,
) -> Result<S::Ok, S::Error> {
    let fields = more.as_deref().map(serde_json::from_str::<Map<_, _>>);
    let fields = fields.transpose().map_err(serde::ser::Error::custom)?;
    fields.unwrap_or_default().serialize(json)
}

/// Reads the fields that this release does not know.
pub(crate) fn read_more<'de, D: Deserializer<'de>>(json: D) -> Result<Option<Arc<str>>, D::Error> {
    let mut fields = Value::Object(Map::deserialize(json)?);
    // All nodes must hold the same bytes, even if another crate enables the feature `preserve_order` of serde_json.
    fields.sort_all_objects();
    let is_empty = fields.as_object().is_none_or(Map::is_empty);
    Ok((!is_empty).then(|| fields.to_string().into()))
}
