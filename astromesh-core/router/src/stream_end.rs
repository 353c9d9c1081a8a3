//! Finds out whether a stream that began with the status 200 has ended with an error.

use astromesh_core::error_reason::error_reason;
use astromesh_core::http::response::is_stream;
use hyper::HeaderMap;
use hyper::body::{Bytes, Frame};
use serde::Deserialize;
use serde::de::IgnoredAny;

/// Follows the parts of a response. Only the last one with a JSON event is kept and read.
#[derive(Debug)]
pub struct StreamEnd {
    /// `None` if the response is no stream.
    last: Option<Bytes>,
}

impl StreamEnd {
    /// For the response with these headers.
    pub fn new(headers: &HeaderMap) -> Self {
        Self {
            last: is_stream(headers).then(Bytes::new),
        }
    }

    /// Takes the next part of the body.
    pub fn add(&mut self, frame: &Frame<Bytes>) {
        // `[DONE]` may follow an error in a part of its own.
        if let (Some(last), Some(data)) = (&mut self.last, frame.data_ref())
            && data.contains(&b'{')
        {
            last.clone_from(data);
        }
    }

    /// Whether the last event so far is an error.
    pub fn is_error(&self) -> bool {
        self.last.as_deref().is_some_and(ends_with_error)
    }

    /// The message of that error.
    pub(crate) fn message(&self) -> String {
        let event = self.last.as_deref().and_then(last_event);
        error_reason(event.unwrap_or_default())
    }
}

/// The last JSON event in this part of a stream.
fn last_event(events: &[u8]) -> Option<&[u8]> {
    let lines = events.rsplit(|byte| *byte == b'\n');
    let mut data = lines.map(|line| line.strip_prefix(b"data:").unwrap_or(line).trim_ascii());
    data.find(|data| data.starts_with(b"{"))
}

/// Whether the last JSON event in this part of a stream is an error, in the format of a model API or of a run.
fn ends_with_error(events: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Event {
        error: Option<IgnoredAny>,
        detail: Option<IgnoredAny>,
        #[serde(rename = "type")]
        kind: Option<String>,
        /// MCP sends the errors of its callers with the status 200, too.
        jsonrpc: Option<IgnoredAny>,
    }
    let last = last_event(events).and_then(|data| serde_json::from_slice::<Event>(data).ok());
    last.is_some_and(|event| match event.kind.as_deref() {
        Some(kind) => matches!(kind, "error" | "response.failed"),
        None => event.error.or(event.detail).is_some() && event.jsonrpc.is_none(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::header::{CONTENT_TYPE, HeaderValue};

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
            assert_eq!(ends_with_error(events.as_bytes()), expected, "{events}");
        }
    }

    #[test]
    fn an_error_counts_although_the_end_mark_follows_it() {
        let kind = HeaderValue::from_static("text/event-stream");
        let mut end = StreamEnd::new(&HeaderMap::from_iter([(CONTENT_TYPE, kind)]));
        end.add(&Frame::data("data: {\"error\":{}}\n\n".into()));
        end.add(&Frame::data("data: [DONE]\n\n".into()));
        assert!(end.is_error());
    }
}
