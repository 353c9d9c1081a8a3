//! Signatures of messages: HMAC-SHA256 with the secret of the channel, in hexadecimal after `sha256=`.
//!
//! The signed text contains the time, so a recorded message is useless after the channel's `tolerance`. A channel can also
//! accept senders that sign the body alone, as GitHub does.

use astromesh_core::clock;
use astromesh_core::config::settings::{Channel, Signed};
use astromesh_core::identity::session_owner::hmac_digits;
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use secrecy::{ExposeSecret, SecretString};
use std::time::Duration;
use subtle::ConstantTimeEq;

const SIGNATURE: HeaderName = HeaderName::from_static("x-astromesh-signature");
const TIMESTAMP: HeaderName = HeaderName::from_static("x-astromesh-timestamp");

const SLACK_SIGNATURE: HeaderName = HeaderName::from_static("x-slack-signature");
const SLACK_TIMESTAMP: HeaderName = HeaderName::from_static("x-slack-request-timestamp");

/// The usual header for the signature of a body alone.
const BODY_SIGNATURE: HeaderName = HeaderName::from_static("x-hub-signature-256");

const PREFIX: &str = "sha256=";
const SLACK_PREFIX: &str = "v0=";

/// Whether a message has a signature, which may be wrong.
pub fn is_signed(headers: &HeaderMap) -> bool {
    [SIGNATURE, BODY_SIGNATURE, SLACK_SIGNATURE]
        .iter()
        .any(|name| headers.contains_key(name))
}

/// Checks the signature and the time of a message. An error does not contain the expected signature.
pub(crate) fn verify(channel: &Channel, headers: &HeaderMap, body: &[u8]) -> Result<(), String> {
    let (field, prefix, time_field) = match channel.signed {
        Signed::Timestamp => (SIGNATURE, PREFIX, TIMESTAMP),
        Signed::Slack => (SLACK_SIGNATURE, SLACK_PREFIX, SLACK_TIMESTAMP),
        Signed::Body => {
            let field = match headers.contains_key(&SIGNATURE) {
                true => SIGNATURE,
                false => BODY_SIGNATURE,
            };
            return compare(&channel.secret, PREFIX, body, headers, &field);
        }
    };
    let time = headers.get(&time_field).and_then(|time| time.to_str().ok());
    let sent = time.and_then(|time| time.parse::<i64>().ok());
    let (Some(time), Some(sent)) = (time, sent) else {
        return Err(format!("{time_field}: expected unix seconds"));
    };
    let signed = match channel.signed {
        // https://docs.slack.dev/authentication/verifying-requests-from-slack
        Signed::Slack => [b"v0:", time.as_bytes(), b":", body].concat(),
        _ => with_time(time, body),
    };
    compare(&channel.secret, prefix, &signed, headers, &field)?;
    let now = clock::timestamp().as_second();
    let (difference, tolerance) = (Duration::from_secs(sent.abs_diff(now)), channel.tolerance);
    match difference > tolerance {
        true => Err(format!(
            "{time_field}: {difference:?} from this node's time; at most {tolerance:?} are allowed"
        )),
        false => Ok(()),
    }
}

/// Signs a message of this node.
pub(crate) fn sign(secret: &SecretString, headers: &mut HeaderMap, body: &[u8]) {
    let timestamp = clock::timestamp().as_second().to_string();
    let signature = signature(secret, PREFIX, &with_time(&timestamp, body));
    for (name, text) in [(TIMESTAMP, timestamp), (SIGNATURE, signature)] {
        let value = HeaderValue::from_str(&text).expect("digits are visible ASCII");
        headers.insert(name, value);
    }
}

/// Removes the signature, which only the channel needs.
pub(crate) fn remove(headers: &mut HeaderMap) {
    for name in [
        SIGNATURE,
        TIMESTAMP,
        BODY_SIGNATURE,
        SLACK_SIGNATURE,
        SLACK_TIMESTAMP,
    ] {
        headers.remove(name);
    }
}

fn with_time(timestamp: &str, body: &[u8]) -> Vec<u8> {
    [timestamp.as_bytes(), b".", body].concat()
}

fn signature(secret: &SecretString, prefix: &str, message: &[u8]) -> String {
    let digits = hmac_digits(secret.expose_secret().as_bytes(), message);
    format!("{prefix}{digits}")
}

/// Checks that the header `field` has the signature of `message`.
fn compare(
    secret: &SecretString,
    prefix: &str,
    message: &[u8],
    headers: &HeaderMap,
    field: &HeaderName,
) -> Result<(), String> {
    let given = headers.get(field);
    let given = given.ok_or_else(|| format!("{field}: expected {prefix} and 64 digits"))?;
    let given = given.as_bytes().to_ascii_lowercase();
    let is_equal = given.ct_eq(signature(secret, prefix, message).as_bytes());
    bool::from(is_equal)
        .then_some(())
        .ok_or_else(|| format!("{field}: wrong for this message and the channel's secret"))
}
