//! Allowlists of the headers that are forwarded between clients and providers. Credentials and cookies never are.

use astromesh_core::text::secret_filter::SecretFilter;
use hyper::header::{
    ACCEPT, CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER,
};

const REQUEST_HEADERS: [HeaderName; 6] = [
    ACCEPT,
    HeaderName::from_static("idempotency-key"),
    HeaderName::from_static("openai-beta"),
    HeaderName::from_static("traceparent"),
    HeaderName::from_static("tracestate"),
    HeaderName::from_static("x-request-id"),
];

/// Anthropic adds such headers, and its programs expect that gateways pass all of them on.
const REQUEST_PREFIX: &str = "anthropic-";

const RESPONSE_HEADERS: [HeaderName; 7] = [
    // Without it, a body that is compressed without being asked for cannot be read.
    CONTENT_ENCODING,
    CONTENT_TYPE,
    RETRY_AFTER,
    HeaderName::from_static("retry-after-ms"),
    HeaderName::from_static("request-id"),
    HeaderName::from_static("x-request-id"),
    HeaderName::from_static("x-should-retry"),
];

const RESPONSE_PREFIXES: [&str; 3] = ["anthropic-", "openai-", "x-ratelimit-"];

/// The headers of a client's request that its provider gets.
pub(crate) fn request_headers(client: &HeaderMap) -> HeaderMap {
    let is_allowed = |name: &HeaderName| {
        REQUEST_HEADERS.contains(name) || name.as_str().starts_with(REQUEST_PREFIX)
    };
    copy(client.iter().filter(|(name, _)| is_allowed(name)))
}

/// The headers of a provider's response that the client gets: none that contains a secret.
pub(crate) fn response_headers(provider: &HeaderMap, secrets: &SecretFilter) -> HeaderMap {
    let is_allowed = |name: &HeaderName| {
        let mut prefixes = RESPONSE_PREFIXES.iter();
        RESPONSE_HEADERS.contains(name) || prefixes.any(|prefix| name.as_str().starts_with(prefix))
    };
    let is_public = |value: &HeaderValue| !secrets.is_in(value.as_bytes());
    let allowed = provider
        .iter()
        .filter(|(name, value)| is_allowed(name) && is_public(value));
    copy(allowed)
}

fn copy<'a>(headers: impl Iterator<Item = (&'a HeaderName, &'a HeaderValue)>) -> HeaderMap {
    headers
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(fields: &[(&'static str, &'static str)]) -> HeaderMap {
        let fields = fields.iter().map(|(name, value)| {
            (
                HeaderName::from_static(name),
                HeaderValue::from_static(value),
            )
        });
        fields.collect()
    }

    #[test]
    fn credentials_of_clients_are_not_forwarded() {
        let client = headers(&[
            ("authorization", "Bearer theirs"),
            ("x-api-key", "theirs"),
            ("cookie", "a=b"),
            ("x-astromesh-hops", "1"),
            ("anthropic-beta", "b"),
            ("anthropic-invented-yesterday", "1"),
            ("traceparent", "00-a-b-01"),
        ]);
        assert_eq!(
            request_headers(&client),
            headers(&[
                ("anthropic-beta", "b"),
                ("anthropic-invented-yesterday", "1"),
                ("traceparent", "00-a-b-01"),
            ])
        );
    }

    #[test]
    fn cookies_and_keys_of_providers_are_not_forwarded() {
        let provider = headers(&[
            ("content-type", "application/json"),
            ("content-encoding", "gzip"),
            ("set-cookie", "a=b"),
            ("openai-organization", "ours"),
            ("x-ratelimit-remaining-tokens", "7"),
            ("request-id", "with sk-secret-0123 in it"),
        ]);
        let expected = headers(&[
            ("content-type", "application/json"),
            ("content-encoding", "gzip"),
            ("openai-organization", "ours"),
            ("x-ratelimit-remaining-tokens", "7"),
        ]);
        let secrets = SecretFilter::new(["sk-secret-0123"]);
        assert_eq!(response_headers(&provider, &secrets), expected);
    }
}
