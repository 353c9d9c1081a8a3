//! Reads the error of a model server, in the format of any product.

use astromesh_core::{clock, json_tree};
use hyper::StatusCode;
use hyper::header::{DATE, HeaderMap, RETRY_AFTER};
use jiff::fmt::rfc2822::DateTimeParser;
use serde_json::Value;
use std::time::Duration;

/// How much of a provider's error message our own messages quote.
const MAX_QUOTED_CHARS: usize = 200;

/// The longest `Retry-After` that is honoured. After that time one request finds out.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(5 * 60);

/// The error in the body of an answer, in the format of any server.
pub(crate) struct ErrorWords {
    /// Empty if there is no error in a known format.
    pub(crate) message: String,
    /// The fields `code` and `type`.
    pub(crate) codes: [String; 2],
}

impl ErrorWords {
    pub(crate) fn read(body: &[u8]) -> Self {
        let json = json_tree::outline(body).unwrap_or_default();
        // Google sends a list with one object.
        let json = json.get(0).unwrap_or(&json);
        // Mistral sends the fields without an object around them.
        let error = json.get("error").unwrap_or(json);
        let text = |value: &Value| match value {
            Value::String(text) => text.clone(),
            Value::Array(_) | Value::Object(_) => value.to_string(),
            _ => String::new(),
        };
        let messages = [error.get("message"), json.get("error"), json.get("detail")];
        Self {
            message: messages
                .into_iter()
                .flatten()
                .next()
                .map_or_else(String::new, text),
            codes: [&error["code"], &error["type"]].map(text),
        }
    }

    /// The message and the codes in lower case, or the whole `body` if it has no known format.
    pub(crate) fn text(&self, body: &[u8]) -> String {
        let [code, kind] = &self.codes;
        if self.message.is_empty() {
            String::from_utf8_lossy(body).to_lowercase()
        } else {
            format!("{} {code} {kind}", self.message).to_lowercase()
        }
    }

    /// Whether the server says that it could not load the model, so that it has not run the request.
    pub(crate) fn is_load_failure(&self, status: StatusCode, body: &[u8]) -> bool {
        const PHRASES: [&str; 11] = [
            "requires more system memory",
            "unable to load model",
            "error loading model",
            "failed to load model",
            "model failed to load",
            // Ollama has these words only for the start of its engine. (`Load` and `WaitUntilRunning` in its package `llm`)
            "error starting llama-server",
            "llama-server startup failed",
            "llama-server process has terminated",
            "waiting for llama-server to start",
            "llama runner process has terminated",
            "waiting for llama runner to start",
        ];
        let text = self.text(body);
        if !status.is_server_error() {
            // These are the words of LM Studio. Later in a 400, they may be a quote of the prompt.
            return status == StatusCode::BAD_REQUEST && text.starts_with("failed to load model");
        }
        let is_from_router = text.starts_with("model name=") && text.contains(" failed to load");
        is_from_router || PHRASES.iter().any(|phrase| text.contains(phrase))
    }

    /// Whether the server says that it lacks `model`. A 404 names the model for this: in quotes, after a colon as Anthropic does,
    /// or as `models/NAME` as Google does. llama.cpp answers 400. (`router_validate_model` and `proxy_request` in its
    /// `server-models.cpp`)
    pub(crate) fn lacks_model(&self, status: StatusCode, model: &str) -> bool {
        let has_code = |code: &String| code == "model_not_found" || code == "invalid_model";
        let is_named = || {
            let mut parts = self.message.match_indices(model);
            parts.any(|(start, _)| {
                let (before, after) =
                    (&self.message[..start], &self.message[start + model.len()..]);
                let quote = before
                    .chars()
                    .next_back()
                    .filter(|last| "'\"`".contains(*last));
                quote.is_some_and(|quote| after.starts_with(quote)) || before.ends_with("model: ")
            })
        };
        let google_name = || format!("models/{} ", model.trim_start_matches("models/"));
        let sentences = [
            format!("{model} is not a valid model ID"),
            format!("model '{model}' not found"),
            "model is not loaded".to_owned(),
        ];
        // It may name the model otherwise, if the request has an alias.
        let ends = [" is not running", " is not found"];
        let is_absent = self.message.starts_with("model name=")
            && ends.iter().any(|end| self.message.ends_with(end));
        self.codes.iter().any(has_code)
            || sentences.contains(&self.message)
            || is_absent
            || status == StatusCode::NOT_FOUND
                && (is_named() || self.message.contains(&google_name()))
    }
}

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
    let message = ErrorWords::read(body).message;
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
