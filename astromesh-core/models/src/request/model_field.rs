//! Writes the name of a model into a request: into its JSON, its form or its query.

use crate::request::json_reader::place_of_field;
use crate::request::multipart_form::Form;
use astromesh_core::model_api::ModelApi;
use hyper::body::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

/// The query and the body of a request with this `name` as its model. The rest stays as it is.
pub(crate) fn with_model(
    api: ModelApi,
    form: Option<&Form>,
    query: Option<&str>,
    body: &Bytes,
    name: &str,
) -> (Option<String>, Bytes) {
    if api.only_reads() {
        let model = format!("model={}", utf8_percent_encode(name, NON_ALPHANUMERIC));
        let fields = query.unwrap_or_default().split_terminator('&');
        let mut fields: Vec<_> = fields
            .filter(|field| !field.starts_with("model="))
            .collect();
        fields.push(&model);
        return (Some(fields.join("&")), body.clone());
    }
    let (place, text) = if let Some(form) = form {
        match form.field(body, "model") {
            Some(place) => (place, name.to_owned()),
            None => {
                let (start, field) = form.first_field(body, "model", name);
                (start..start, field)
            }
        }
    } else if let Some(place) = place_of_field(body, "model") {
        (place, Value::from(name).to_string())
    } else {
        let start = memchr::memchr(b'{', body).map_or(0, |brace| brace + 1);
        let comma = if body[start..].trim_ascii_start().starts_with(b"}") {
            ""
        } else {
            ","
        };
        (
            start..start,
            format!("\"model\":{}{comma}", Value::from(name)),
        )
    };
    let body = [&body[..place.start], text.as_bytes(), &body[place.end..]].concat();
    (query.map(str::to_owned), body.into())
}
