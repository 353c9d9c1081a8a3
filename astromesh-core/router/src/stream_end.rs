//! Finds out whether a stream that began with the status 200 has ended with an error.

use astromesh_core::http::response::is_stream;
use astromesh_core::model_api::answer_failure::AnswerFailure;
use astromesh_core::model_api::error_reason::error_reason;
use hyper::HeaderMap;
use hyper::body::{Bytes, Frame};
use serde_json::Value;

/// Follows the parts of a response. Only the last two with a JSON event are kept and read.
#[derive(Debug)]
pub struct StreamEnd {
    /// The latest comes first. `None` if the response is no stream.
    parts: Option<[Bytes; 2]>,
}

impl StreamEnd {
    /// For the response with these headers.
    pub fn new(headers: &HeaderMap) -> Self {
        Self {
            parts: is_stream(headers).then(Default::default),
        }
    }

    /// Takes the next part of the body.
    pub fn add(&mut self, frame: &Frame<Bytes>) {
        // `[DONE]` may follow an error in a part of its own.
        if let (Some([last, before]), Some(data)) = (&mut self.parts, frame.data_ref())
            && data.contains(&b'{')
        {
            *before = std::mem::replace(last, data.clone());
        }
    }

    /// Why the stream has failed, if it ends here.
    pub fn error(&self) -> Option<String> {
        let parts = self.parts.iter().flatten();
        let lines = parts.flat_map(|part| part.rsplit(|byte| *byte == b'\n'));
        let data = lines.map(|line| line.strip_prefix(b"data:").unwrap_or(line).trim_ascii());
        let mut events = data.filter(|data| data.starts_with(b"{"));
        if let Some(error) = error_in(events.next()?) {
            return Some(error);
        }
        // The usage may follow the event that aborts an answer.
        let before = events.next().filter(|it| AnswerFailure::may_be_in(it))?;
        match AnswerFailure::of(&serde_json::from_slice(before).ok()?)? {
            aborted @ AnswerFailure::Aborted(_) => Some(aborted.to_string()),
            AnswerFailure::Error(_) => None,
        }
    }
}

/// The message of an event that is an error, in the format of a model API or of a run.
fn error_in(text: &[u8]) -> Option<String> {
    let event: Value = serde_json::from_slice(text).ok()?;
    // MCP sends the errors of its callers with the status 200, too.
    if !event["jsonrpc"].is_null() {
        return None;
    }
    if event["type"].is_null() && !event["detail"].is_null() {
        return Some(error_reason(text));
    }
    AnswerFailure::of(&event).map(|failure| failure.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::header::{CONTENT_TYPE, HeaderValue};

    fn has_failed(parts: &[&'static str]) -> bool {
        let kind = HeaderValue::from_static("text/event-stream");
        let mut end = StreamEnd::new(&HeaderMap::from_iter([(CONTENT_TYPE, kind)]));
        for part in parts {
            end.add(&Frame::data(Bytes::from(*part)));
        }
        end.error().is_some()
    }

    #[test]
    fn the_last_event_says_whether_a_stream_has_failed() {
        for (events, expected) in [
            (
                "data: {\"error\":{\"message\":\"no\"}}\n\ndata: [DONE]\n\n",
                true,
            ),
            ("event: error\ndata: {\"type\":\"error\"}\n\n", true),
            ("data: {\"type\":\"response.failed\"}\n\n", true),
            ("{\"response\":\"a\"}\n{\"error\":\"no\"}\n", true),
            ("data: {\"detail\":\"the run has failed\"}\n\n", true),
            ("data: {\"choices\":[],\"error\":null}\n\n", false),
            (
                "data: {\"type\":\"tool\",\"error\":\"a step failed\"}\n\n",
                false,
            ),
            ("data: {\"jsonrpc\":\"2.0\",\"error\":{}}\n\n", false),
            ("data: [DONE]\n\n", false),
            ("", false),
        ] {
            assert_eq!(has_failed(&[events]), expected, "{events}");
        }
    }

    #[test]
    fn a_failure_counts_although_the_usage_and_the_end_mark_follow_it() {
        let (error, done) = ("data: {\"error\":{}}\n\n", "data: [DONE]\n\n");
        let aborted = "data: {\"choices\":[{\"finish_reason\":\"abort\"}]}\n\n";
        assert!(has_failed(&[error, done]));
        assert!(has_failed(&[aborted, "data: {\"usage\":{}}\n\n", done]));
        assert!(!has_failed(&[error, "data: {\"answer\":\"yes\"}\n\n"]));
    }
}
