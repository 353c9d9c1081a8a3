//! What a node passes on of the error response of a model server: its message and its `Retry-After`.

use astromesh_core::clock;
use astromesh_core::model_api::server_error::ServerError;
use hyper::StatusCode;
use hyper::header::{DATE, HeaderMap, RETRY_AFTER};
use jiff::fmt::rfc2822::DateTimeParser;
use std::time::Duration;

/// How much of a provider's error message our own messages quote.
const MAX_QUOTED_CHARS: usize = 200;

/// The longest `Retry-After` that is honoured. After that time one request finds out.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(5 * 60);

/// How long a server wants no requests: a number of seconds, which may have a fraction, or a date.
pub(crate) fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let date = |text: &str| DateTimeParser::new().parse_timestamp(text).ok();
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let seconds = match text.parse() {
        Ok(seconds) => seconds,
        Err(_) => {
            // The clock of the server may differ from the one here.
            let sent = headers.get(DATE).and_then(|sent| date(sent.to_str().ok()?));
            let wait = date(text)?.duration_since(sent.unwrap_or_else(clock::timestamp));
            wait.as_secs_f64().max(0.0)
        }
    };
    let wait = Duration::try_from_secs_f64(seconds).ok()?;
    Some(wait.min(MAX_RETRY_AFTER))
}

/// The message in the body of an error, on one line and shortened.
pub(crate) fn error_message(body: &[u8]) -> String {
    let message = ServerError::of_response(StatusCode::BAD_GATEWAY, body).message;
    let text = match message.is_empty() {
        true => String::from_utf8_lossy(body),
        false => message.into(),
    };
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    match text.char_indices().nth(MAX_QUOTED_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::header::HeaderValue;

    #[test]
    fn retry_after_is_seconds_a_fraction_or_a_date() {
        let sent = "Sun, 06 Nov 1994 08:49:37 GMT";
        for (text, expected) in [
            ("30", Some(30_000)),
            (" 29.5 ", Some(29_500)),
            ("0", Some(0)),
            ("Sun, 06 Nov 1994 08:50:07 GMT", Some(30_000)),
            ("Sun, 06 Nov 1994 08:00:00 GMT", Some(0)),
            ("99999999999", Some(300_000)),
            ("-1", None),
            ("NaN", None),
            ("soon", None),
            ("", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(DATE, HeaderValue::from_static(sent));
            headers.insert(RETRY_AFTER, HeaderValue::from_static(text));
            let wait = retry_after(&headers).map(|wait| wait.as_millis());
            assert_eq!(wait, expected, "{text}");
        }
        assert_eq!(retry_after(&HeaderMap::new()), None);
    }
}
