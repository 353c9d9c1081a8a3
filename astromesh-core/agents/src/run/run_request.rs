//! Parses the body of a run and names the invalid field.

use crate::run::question;
use crate::run::text::excerpt;
use astromesh_core::api::RunRequest;
use astromesh_core::http::unforwarded_fields::strip_hop_by_hop;
use astromesh_core::http::{Body, full};
use astromesh_core::json_tree;
use astromesh_models::is_form;
use hyper::Request;
use hyper::body::Bytes;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use maia::Label;
use serde::Deserialize;
use serde::de::{DeserializeOwned, Deserializer, Error, IgnoredAny};
use serde_json::Value;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::BTreeMap;
use strsim::damerau_levenshtein;

const MAX_SESSION_ID_BYTES: usize = 256;

#[derive(Deserialize)]
struct RunFields<'a> {
    query: Option<BoundedValue>,
    session_id: Option<BoundedValue>,
    stream: Option<BoundedValue>,
    response_format: Option<BoundedValue>,
    /// Not parsed: as a `Value` it would take many times its size.
    #[serde(borrow)]
    context: Option<&'a RawValue>,
}

/// A field that is refused if it has too many values. The body beside it may have any number.
struct BoundedValue(Value);

impl<'de> Deserialize<'de> for BoundedValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <&RawValue>::deserialize(deserializer)?.get();
        json_tree::parse(text.as_bytes())
            .map(Self)
            .map_err(D::Error::custom)
    }
}

/// The body of a run.
#[derive(Debug)]
pub(crate) struct RunBody {
    pub(crate) request: RunRequest,
    /// The parts of the query, if it is a list as in a message of Chat Completions.
    pub(crate) parts: Vec<Value>,
    /// The form that the answer must have.
    pub(crate) form: Option<Value>,
}

/// Parses the body of a run. Unknown fields are ignored.
pub(crate) fn parse(body: &[u8]) -> Result<RunBody, String> {
    const NO_OBJECT: &str = "body: expected a JSON object with the field query";
    let body = &*json_tree::replace_lone_surrogates(body);
    let is_object = body.trim_ascii_start().starts_with(b"{");
    let fields: RunFields<'_> = serde_json::from_slice(body).map_err(|error| match is_object {
        false if error.is_data() => NO_OBJECT.to_owned(),
        _ => format!("body: expected JSON: {error}"),
    })?;
    if !is_object {
        return Err(NO_OBJECT.to_owned());
    }
    let session_id: Option<String> = field("session_id", "a string", fields.session_id)?;
    if session_id.is_none() {
        check_misspelled(body)?;
    }
    let session_id_bytes = session_id.as_ref().map_or(0, String::len);
    if session_id_bytes > MAX_SESSION_ID_BYTES {
        return Err(format!(
            "session_id: expected at most {MAX_SESSION_ID_BYTES} bytes, found {session_id_bytes}"
        ));
    }
    let stream: Option<bool> = field("stream", "true or false", fields.stream)?;
    let is_part = |part: &Value| part["type"].is_string();
    let (query, parts) = match fields.query {
        Some(BoundedValue(Value::Array(parts)))
            if !parts.is_empty() && parts.iter().all(is_part) =>
        {
            (Some(question::text(&parts)), parts)
        }
        query => (field("query", "a string", query)?, Vec::new()),
    };
    let request = RunRequest {
        query: query.ok_or("query: expected a string, found nothing")?,
        session_id,
        context: fields.context.map(RawValue::to_owned),
        stream: stream.unwrap_or_default(),
    };
    // Agents with a server of their own may have another field of this name.
    let form = fields
        .response_format
        .map(|form| form.0)
        .filter(Value::is_object);
    Ok(RunBody {
        request,
        parts,
        form: form.filter(is_form),
    })
}

/// The text that the client has of an answer of the model. The first node adds it for the node that goes on with a run.
pub(crate) fn sent_text(body: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct Sent {
        sent: Option<String>,
    }
    serde_json::from_slice::<Sent>(body).ok()?.sent
}

/// Rejects a misspelled `session_id`: each request would silently begin a new session.
fn check_misspelled(body: &[u8]) -> Result<(), String> {
    let fields: BTreeMap<Cow<'_, str>, IgnoredAny> =
        json_tree::parse_shallow(body).unwrap_or_default();
    let distance = |name: &str| damerau_levenshtein(&name.to_ascii_lowercase(), "session_id");
    let is_misspelled = |name: &&Cow<'_, str>| name.len() < 12 && distance(name) == 1;
    match fields.keys().find(is_misspelled) {
        Some(name) => Err(format!("{name}: unknown field; did you mean session_id?")),
        None => Ok(()),
    }
}

fn field<T: DeserializeOwned>(
    name: &str,
    expected: &str,
    value: Option<BoundedValue>,
) -> Result<Option<T>, String> {
    let parse = |BoundedValue(value)| {
        T::deserialize(&value).map_err(|_| {
            let found = excerpt(&value.to_string(), 60);
            format!("{name}: expected {expected}, found {found}")
        })
    };
    value.map(parse).transpose()
}

/// Makes another request with these headers the request of a run.
pub(crate) fn for_agent(mut head: Parts, agent: &Label, body: impl Into<Bytes>) -> Request<Body> {
    strip_hop_by_hop(&mut head.headers);
    head.headers.remove(CONTENT_LENGTH);
    let json = HeaderValue::from_static("application/json");
    head.headers.insert(CONTENT_TYPE, json);
    let path = format!("/v1/agents/{agent}/run");
    head.uri = path.parse().expect("a label is part of a valid path");
    Request::from_parts(head, full(body))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_the_invalid_field() {
        for (body, expected) in [
            ("", "body: expected JSON"),
            ("{", "body: expected JSON"),
            ("[]", "body: expected a JSON object"),
            ("\"hi\"", "body: expected a JSON object"),
            ("{}", "query: expected a string, found nothing"),
            (
                r#"{"query":null}"#,
                "query: expected a string, found nothing",
            ),
            (r#"{"query":7}"#, "query: expected a string, found 7"),
            (r#"{"query":[]}"#, "query: expected a string, found []"),
            (r#"{"query":["a"]}"#, "query: expected a string, found ["),
            (
                r#"{"query":"a","session_id":7}"#,
                "session_id: expected a string",
            ),
            (
                r#"{"query":"a","sesion_id":"s"}"#,
                "sesion_id: unknown field; did you mean session_id?",
            ),
            (r#"{"query":"a","sessionId":"s"}"#, "sessionId: unknown"),
            (
                r#"{"query":"a","stream":"yes"}"#,
                "stream: expected true or false",
            ),
        ] {
            let error = parse(body.as_bytes()).expect_err(body);
            assert!(error.starts_with(expected), "{body}: {error}");
        }
    }

    #[test]
    fn only_half_of_a_surrogate_pair_is_replaced() {
        for (written, expected) in [
            (r"\ud83d\ude00", "😀"),
            (r"a\uD83D", "a\u{fffd}"),
            (r"\ude00\ud83d\ud83d\ude00", "\u{fffd}\u{fffd}😀"),
            (r"\\ud83d \\\ud83d\n", "\\ud83d \\\u{fffd}\n"),
        ] {
            let body = parse(format!(r#"{{"query":"{written}"}}"#).as_bytes());
            assert_eq!(body.expect(written).request.query, expected);
        }
        parse(br#"{"query":"\ud8"#).expect_err("it ends early");
    }

    #[test]
    fn unknown_fields_are_ignored() {
        let body = br#"{"query":"a","more":[1],"session":2,"version_id":"u","context":{"b":1},"response_format":"b"}"#;
        let RunBody { request, form, .. } = parse(body).expect("valid");
        assert_eq!(form, None);
        assert_eq!(request.query, "a");
        assert!(!request.stream);
        assert!(request.context.is_some());
    }
}
