//! Writes the name of a model into a request: into its JSON, its form or its query. Also reads it from a query.

use crate::formats::request::json_reader::place_of_field;
use crate::formats::request::multipart_form::Form;
use astromesh_core::model_api::ModelApi;
use hyper::body::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

/// The model that a query names; empty if it names none.
pub(crate) fn in_query(query: &str) -> String {
    // People type the name into the URL. Some names have a plus, which a form would send for a space.
    let query = query.replace('+', "%2B");
    form_urlencoded::parse(query.as_bytes())
        .find_map(|(name, value)| (name == "model").then(|| value.into_owned()))
        .unwrap_or_default()
}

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
            .filter(|field| {
                form_urlencoded::parse(field.as_bytes()).all(|(name, _)| name != "model")
            })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_names_a_model_as_it_is_typed_or_encoded() {
        for (query, model) in [
            ("", ""),
            ("other_model=a&models=b", ""),
            ("a=1&model=org/qwen3:8b&b", "org/qwen3:8b"),
            ("model=org%2Fqwen3%3a8b", "org/qwen3:8b"),
            ("model=command-r+", "command-r+"),
            ("model=command-r%2B", "command-r+"),
            ("model=a%20b=c", "a b=c"),
            ("model=50%", "50%"),
            ("model=50%+%252B", "50%+%2B"),
            ("model=first&model=second", "first"),
        ] {
            assert_eq!(in_query(query), model, "{query}");
        }
    }

    #[test]
    fn a_server_gets_one_model_however_the_client_has_written_the_field() {
        let mut apis = ModelApi::ALL.iter().copied();
        let api = apis.find(|api| api.only_reads()).expect("`/props`");
        for field in ["model=old", "model", "%6Dodel=old", "model=a&model=b"] {
            let query = format!("a=1+%7e&{field}&b");
            let (query, _) = with_model(api, None, Some(&query), &Bytes::new(), "r+");
            assert_eq!(query.as_deref(), Some("a=1+%7e&b&model=r%2B"), "{field}");
        }
    }
}
