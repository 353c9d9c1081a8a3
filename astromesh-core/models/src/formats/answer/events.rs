//! Streams as model servers send them: server-sent events, or one JSON object a line as Ollama does.

use astromesh_core::http::{Body, BoxError};
use astromesh_core::json_tree;
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::answer_outcome::AnswerOutcome;
use astromesh_core::model_api::answer_reader::TextAnswer;
use astromesh_core::model_api::chat_completions::has_done;
use astromesh_core::model_api::messages;
use astromesh_core::model_api::row::Stream;
use astromesh_core::streams::event_splitter::{Delimiter, EventSplitter, SplitEvents};
use astromesh_core::streams::sse::Parser;
use futures_util::stream::{self, StreamExt};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Bytes, Frame};
use serde_json::Value;

/// Returns `body` with its whole events as `change` returns them.
pub(crate) fn with_changed_events(
    body: Body,
    api: ModelApi,
    change: impl FnMut(Bytes) -> Bytes + Send + 'static,
) -> Body {
    let start = Some((body, Framing::new(api), change));
    body_of(stream::unfold(start, async |state| {
        let (mut body, mut framing, mut change) = state?;
        loop {
            let events = match body.frame().await {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => {
                        let events = framing.take(data);
                        let whole = change(events.whole);
                        SplitEvents { whole, ..events }.joined()
                    }
                    Err(trailers) => return Some((Ok(trailers), Some((body, framing, change)))),
                },
                Some(Err(error)) => return Some((Err(error), None)),
                None => {
                    let rest = change(framing.finish());
                    return (!rest.is_empty()).then(|| (Ok(Frame::data(rest)), None));
                }
            };
            if !events.is_empty() {
                return Some((Ok(Frame::data(events)), Some((body, framing, change))));
            }
        }
    }))
}

/// Makes a body of these frames.
pub(crate) fn body_of(
    frames: impl stream::Stream<Item = Result<Frame<Bytes>, BoxError>> + Send + 'static,
) -> Body {
    Body::new(StreamBody::new(frames.fuse()))
}

/// Passes whole events on. Half an event would be of no use if another server continues.
#[derive(Debug)]
pub(crate) struct Framing {
    api: ModelApi,
    delimiter: Delimiter,
    splitter: EventSplitter,
}

impl Framing {
    pub(crate) fn new(api: ModelApi) -> Self {
        let delimiter = TextAnswer::of(api).delimiter();
        Self {
            api,
            delimiter,
            splitter: EventSplitter::new(delimiter),
        }
    }

    /// Adds received bytes, and returns the events that are complete now.
    pub(crate) fn take(&mut self, data: Bytes) -> SplitEvents {
        self.splitter.take(data)
    }

    /// What remains at the end of a stream.
    pub(crate) fn finish(&mut self) -> Bytes {
        self.splitter.finish()
    }

    /// At the end of a stream: the last event with its end, if only that is missing. Half an event is dropped.
    pub(crate) fn last_event(&mut self) -> Option<Bytes> {
        let end = self.delimiter.as_str().as_bytes();
        let rest = self.finish();
        let event = [rest.trim_ascii_end(), end].concat();
        let is_whole = has_done(&event) || !self.read(&event).is_empty();
        is_whole.then(|| event.into())
    }

    /// Whether the beginning of an event has passed on and its end has not.
    pub(crate) fn is_inside_event(&self) -> bool {
        self.splitter.is_inside_event()
    }

    /// What ends an event whose beginning has passed on. It cannot be taken back, and would hide the next one.
    pub(crate) fn end_of_half_event(&self) -> &'static str {
        if self.is_inside_event() {
            self.delimiter.as_str()
        } else {
            ""
        }
    }

    /// Where the first of these whole events of a failed answer begins that reports the failure, or ends the answer as if there were none.
    pub(crate) fn start_of_failure(&self, events: &[u8]) -> Option<usize> {
        let is_failure = |event: &Value| {
            messages::is_end_without_reason(event) || AnswerOutcome::failure_in(event).is_some()
        };
        let mut start = 0;
        for event in self.delimiter.split(events) {
            if self.read(event).iter().any(is_failure) {
                return Some(start);
            }
            start += event.len();
        }
        None
    }

    /// The JSON of whole events. Others, such as comments and the last one of OpenAI, are left out.
    pub(crate) fn read(&self, events: &[u8]) -> Vec<Value> {
        if self.delimiter == Delimiter::Newline {
            let lines = events.split(|byte| *byte == b'\n');
            return lines
                .filter_map(|line| json_tree::parse(line).ok())
                .collect();
        }
        // An event with invalid UTF-8 must not hide those that have arrived with it.
        let parse = |event| Parser::default().take(event).unwrap_or_default();
        let events = self.delimiter.split(events).flat_map(parse);
        events
            .filter_map(|event| json_tree::parse(event.data.as_bytes()).ok())
            .collect()
    }

    /// Writes an event as a server of the API does.
    pub(crate) fn write(&self, event: &Value) -> String {
        if self.delimiter == Delimiter::Newline {
            return format!("{event}\n");
        }
        match (self.api.row().stream, event["type"].as_str()) {
            (Stream::Messages | Stream::Responses, Some(name)) => {
                format!("event: {name}\ndata: {event}\n\n")
            }
            _ => format!("data: {event}\n\n"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_that_is_no_text_hides_no_other() {
        let events = b"data: 1\n\ndata: \"\xff\"\n\ndata: 2\n\n";
        assert_eq!(Framing::new(ModelApi::ChatCompletions).read(events), [1, 2]);
    }
}
