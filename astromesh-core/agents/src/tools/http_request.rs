//! The tool `http_request`: the model sends requests to places that the agent's file allows.

use super::Arguments;
use crate::IDENTITY;
use crate::run::text::{MAX_RESULT_BYTES, read_text, shorten};
use crate::tools::call_context::ToolCallContext;
use astromesh_core::http::allowed_hosts::AllowList;
use astromesh_core::http::outbound::OutboundClient;
use astromesh_core::http::unforwarded_fields::strip_hop_by_hop;
use astromesh_core::http::{Body, chain, full};
use astromesh_core::http::{ConnectError, HttpError};
use hyper::Request;
use hyper::header::{
    ACCEPT, ACCEPT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, EXPECT, HOST, HeaderMap, HeaderName,
    HeaderValue, LOCATION, USER_AGENT,
};
use serde_json::{Value, json as value};

const METHODS: [&str; 6] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"];

/// The header fields of the response that the model gets.
const RESPONSE_FIELDS: [HeaderName; 2] = [CONTENT_TYPE, LOCATION];

pub(crate) fn description(allow: &AllowList) -> String {
    format!(
        "Sends an HTTP request and returns the status and the body. Redirects are not followed. Allowed places: {allow}"
    )
}

pub(crate) fn parameters() -> Value {
    value!({
        "type": "object",
        "properties": {
            "url": {"type": "string", "description": "An http or https URL."},
            "method": {"type": "string", "enum": METHODS, "description": "The default is GET."},
            "headers": {"type": "object", "additionalProperties": {"type": "string"}},
            "body": {
                "type": "string",
                "description": "The body of the request. For JSON, also set the header content-type.",
            },
        },
        "required": ["url"],
    })
}

pub(crate) async fn send(
    client: &OutboundClient,
    arguments: &Arguments,
    context: &ToolCallContext,
) -> Result<String, String> {
    let mut request = request(arguments)?;
    context.write(request.headers_mut());
    let response = context.send(client, request).await;
    let response = response.map_err(|error| match error {
        HttpError::NotSent(ConnectError::Forbidden { .. }) => {
            format!(
                "{}; only `allow` in the agent file permits it",
                chain(&error)
            )
        }
        _ => chain(&error),
    })?;
    let status = response.status().as_u16();
    let headers = RESPONSE_FIELDS.iter().filter_map(|name| {
        let value = String::from_utf8_lossy(response.headers().get(name)?.as_bytes());
        Some((name.to_string(), value!(value)))
    });
    Ok(value!({
        "status": status,
        "headers": headers.collect::<Arguments>(),
        "body": shorten(read_text(response).await?, MAX_RESULT_BYTES),
    })
    .to_string())
}

/// Whether the request for these arguments can change something. A GET or a HEAD cannot.
pub(super) fn can_act(arguments: &Arguments) -> bool {
    request(arguments).is_ok_and(|request| !request.method().is_safe())
}

fn request(arguments: &Arguments) -> Result<Request<Body>, String> {
    let text = |name: &str| match arguments.get(name) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text.clone())),
        // Models often write a JSON body as JSON instead of text.
        Some(other) if name == "body" => Ok(Some(other.to_string())),
        Some(_) => Err(format!("{name}: expected a string")),
    };
    let url = text("url")?.ok_or("url: expected a string, found nothing")?;
    let method =
        text("method")?.map_or_else(|| "GET".to_owned(), |method| method.to_ascii_uppercase());
    if !METHODS.contains(&method.as_str()) {
        return Err(format!("method: expected one of {}", METHODS.join(", ")));
    }
    let mut request = Request::new(full(text("body")?.unwrap_or_default()));
    *request.method_mut() = method.parse().expect("they are methods");
    *request.uri_mut() = url.parse().map_err(|error| format!("url: {error}"))?;
    *request.headers_mut() = headers(arguments.get("headers"))?;
    Ok(request)
}

fn headers(requested: Option<&Value>) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    headers.insert(ACCEPT, HeaderValue::from_static("*/*"));
    headers.insert(USER_AGENT, HeaderValue::from_static("astromesh"));
    let none = Arguments::new();
    let requested = match requested {
        None | Some(Value::Null) => &none,
        Some(Value::Object(requested)) => requested,
        Some(_) => return Err("headers: expected an object of strings".to_owned()),
    };
    for (name, value) in requested {
        let invalid = || format!("headers: {name:?} is not a header field with one line of text");
        let field: HeaderName = name.parse().map_err(|_| invalid())?;
        let text = value.as_str().ok_or_else(invalid)?;
        let value = HeaderValue::from_bytes(text.as_bytes()).map_err(|_| invalid())?;
        headers.insert(field, value);
    }
    // The model must not change the framing of the request, or pretend another host.
    strip_hop_by_hop(&mut headers);
    for name in [HOST, CONTENT_LENGTH, EXPECT] {
        headers.remove(name);
    }
    headers.insert(ACCEPT_ENCODING, IDENTITY);
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::Method;

    fn arguments(value: &Value) -> Arguments {
        value.as_object().expect("an object").clone()
    }

    #[test]
    fn a_header_field_may_have_text_that_is_not_ascii() {
        let given = value!({"url": "http://a.b/c", "headers": {"title": "Grüße"}});
        let request = request(&arguments(&given)).expect("it is valid");
        assert_eq!(request.headers()["title"].as_bytes(), "Grüße".as_bytes());
    }

    #[test]
    fn forbidden_header_fields_are_removed_and_invalid_requests_rejected() {
        let accepted = request(&arguments(&value!({
            "url": "http://a.b/c", "method": "post", "body": {"a": 1},
            "headers": {"host": "x", "content-length": "9", "connection": "x-more", "x-more": "1", "x-mine": "1"},
        })));
        let accepted = accepted.expect("it is valid");
        assert_eq!(accepted.method(), Method::POST);
        let mut names: Vec<_> = accepted.headers().keys().map(HeaderName::as_str).collect();
        names.sort_unstable();
        assert_eq!(names, ["accept", "accept-encoding", "user-agent", "x-mine"]);
        for wrong in [
            value!({}),
            value!({"url": 7}),
            value!({"url": "http://a b/"}),
            value!({"url": "http://a/", "method": "CONNECT"}),
            value!({"url": "http://a/", "headers": {"a b": "c"}}),
            value!({"url": "http://a/", "headers": {"a": "c\r\nd: e"}}),
            value!({"url": "http://a/", "headers": ["a"]}),
        ] {
            assert!(request(&arguments(&wrong)).is_err(), "{wrong}");
        }
    }
}
