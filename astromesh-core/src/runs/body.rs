//! The formats of the body of a run, and the verdict on a body that has arrived whole.

use super::judge::{Failure, RunJudge, Verdict};
use crate::api::RunAnswer;
use crate::http::response::is_event_stream;
use crate::streams::sse::Parser;
use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderMap};
use serde::de::IgnoredAny;

/// The number of bytes, after white space, that show the format of a body.
pub const START_BYTES: usize = "data: {".len();

/// Separates the values of `application/json-seq`.
const RECORD_SEPARATOR: u8 = 0x1e;

/// The format of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyFormat {
    /// Server-sent events.
    Events,
    /// One JSON object, or JSON Lines.
    Json,
    /// Plain text, which is the answer unless it ends with one in JSON.
    Text,
    /// Anything else, such as HTML.
    Other,
}

impl BodyFormat {
    /// Servers often send a wrong `Content-Type`, so the first [`START_BYTES`] of the body count too.
    pub fn of(headers: &HeaderMap, start: &[u8]) -> Self {
        let start = start.trim_ascii_start();
        let has_event = start.starts_with(b"data: {") || start.starts_with(b"data:{");
        if has_event || is_event_stream(headers) && !start.starts_with(b"{") {
            return Self::Events;
        }
        match headers.get(CONTENT_TYPE) {
            Some(kind) if kind.as_bytes().starts_with(b"text/plain") => Self::Text,
            _ if begins_as_json(start) => Self::Json,
            None if !start.is_empty() => Self::Text,
            _ => Self::Other,
        }
    }

    /// Judges a whole body of this format. A text without JSON is a [`Verdict::UnknownForm`], which the caller may show as it is.
    pub fn judge(self, body: &[u8]) -> Verdict {
        let mut judge = RunJudge::default();
        match self {
            Self::Events => {
                let mut parser = Parser::default();
                // The last event may lack its line breaks.
                for part in [body, b"\n\n"] {
                    let events = match parser.take(part) {
                        Ok(events) => events,
                        Err(error) => {
                            return Verdict::UnknownForm(Failure::incomplete(error.to_string()));
                        }
                    };
                    for event in events {
                        judge.read_event(event.data.as_bytes());
                    }
                }
            }
            Self::Json if is_one_value(body) => judge.read_line(body),
            Self::Json => lines(body).for_each(|line| judge.read_line(line)),
            Self::Text | Self::Other => {
                return match answer_in_text(body) {
                    Some(json) => Verdict::Answer(Bytes::copy_from_slice(json)),
                    None => Verdict::UnknownForm(Failure::incomplete("it has no answer in JSON")),
                };
            }
        }
        judge.verdict()
    }
}

/// A text may quote an error anywhere, and an answer before its last line.
fn answer_in_text(body: &[u8]) -> Option<&[u8]> {
    let has_answer = |json: &&[u8]| RunAnswer::find(json).is_some();
    if !begins_as_json(body) {
        lines(body).next_back().filter(has_answer)
    } else if is_one_value(body) {
        Some(body).filter(has_answer)
    } else {
        lines(body).rfind(has_answer)
    }
}

/// The lines that are not empty.
pub(super) fn lines(body: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    let lines = body.split(|byte| matches!(*byte, b'\n' | RECORD_SEPARATOR));
    lines.filter(|line| !line.trim_ascii().is_empty())
}

fn begins_as_json(body: &[u8]) -> bool {
    matches!(body.trim_ascii_start(), [b'{' | RECORD_SEPARATOR, ..])
}

fn is_one_value(body: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(body).is_ok()
}
