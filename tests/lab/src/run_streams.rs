//! The forms of streams that the server of an agent may send, cut after each event.

use crate::untidy;
use Expected::{Answer, Failure, Incomplete, UnknownForm};
use astromesh_core::http::Body;
use hyper::Response;

/// The result to which each reader of a run must come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    Answer(&'static str),
    Failure,
    /// It has no answer and no error. A reader that needs an answer fails, and the agent stays healthy.
    Incomplete,
    UnknownForm,
}

/// The response of an agent's server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunStream {
    pub content_type: &'static str,
    pub body: String,
    pub expected: Expected,
}

const EVENTS: &str = "text/event-stream";
const LISBON: Expected = Answer("Lisbon");

const TEXT: &str = r#"{"delta":"Lisbon"}"#;
const STEP: &str = r#"{"step":{"tool":"search"}}"#;
const ANSWER: &str = r#"{"answer":"Lisbon"}"#;
const PROGRESS: &str = r#"{"status":"working","detail":"Searching"}"#;
const TOOL_ERROR: &str = r#"{"tool":"search","error":"timeout"}"#;
const ERROR: &str = r#"{"detail":"no credit"}"#;
const TOKEN: &str = r#"{"token":"Lisbon"}"#;
const PORTO: &str = r#"{"answer":"Porto"}"#;
const DONE: &str = "[DONE]";

/// Each event has the result of a stream that ends after it.
#[rustfmt::skip]
const FORMS: &[(&str, &[(&str, Expected)])] = &[
    (EVENTS, &[(STEP, Incomplete), (TEXT, Incomplete), (ANSWER, LISBON), (DONE, LISBON), (ERROR, LISBON)]),
    (EVENTS, &[(TEXT, Incomplete), (DONE, LISBON)]),
    (EVENTS, &[(DONE, Incomplete)]),
    (EVENTS, &[(PROGRESS, Failure), (ANSWER, LISBON), (PROGRESS, LISBON), (DONE, LISBON)]),
    (EVENTS, &[(r#"{"delta":"Lisbon","error":""}"#, Incomplete), (r#"{"answer":"Lisbon","error":""}"#, LISBON)]),
    (EVENTS, &[(r#"{"answer":"Lis"}"#, Answer("Lis")), (ANSWER, LISBON), (PORTO, UnknownForm), (DONE, UnknownForm)]),
    (EVENTS, &[(ANSWER, LISBON), (PORTO, UnknownForm), (ANSWER, UnknownForm), (ERROR, Failure), (ANSWER, Failure)]),
    (EVENTS, &[(TOOL_ERROR, Failure), (TEXT, Incomplete), (ANSWER, LISBON)]),
    (EVENTS, &[(TOOL_ERROR, Failure), (TEXT, Incomplete), (DONE, LISBON)]),
    (EVENTS, &[(TEXT, Incomplete), (ERROR, Failure), (r#"{"usage":{}}"#, Failure), (DONE, Failure)]),
    (EVENTS, &[(TEXT, Incomplete), (r#"{"type":"error","message":"no credit"}"#, Failure), (DONE, Failure)]),
    (EVENTS, &[(ANSWER, LISBON), (r#"{"status":"error","detail":"no credit"}"#, Failure)]),
    (EVENTS, &[(TOKEN, UnknownForm), (r#"{"type":"tool","error":"timeout"}"#, UnknownForm), (DONE, UnknownForm)]),
    (EVENTS, &[(TOKEN, UnknownForm), (r#"{"type":"text","delta":"Lisbon"}"#, UnknownForm), (ERROR, Failure)]),
    ("application/jsonl", &[(TEXT, UnknownForm), (ANSWER, LISBON), (PROGRESS, LISBON), (ERROR, Failure)]),
    ("application/x-ndjson", &[(TOOL_ERROR, Failure), (ANSWER, LISBON), (PROGRESS, LISBON)]),
];

impl RunStream {
    /// Each beginning of each form, once.
    pub fn all() -> Vec<Self> {
        let mut streams = Vec::new();
        for &(content_type, events) in FORMS {
            let mut body = String::new();
            for &(event, expected) in events {
                if content_type == EVENTS {
                    body += &format!("data: {event}\n\n");
                } else {
                    body += &format!("{event}\n");
                }
                let stream = Self {
                    content_type,
                    body: body.clone(),
                    expected,
                };
                if !streams.contains(&stream) {
                    streams.push(stream);
                }
            }
        }
        // The last event may lack its line breaks.
        streams.push(Self {
            content_type: EVENTS,
            body: format!("data: {ANSWER}"),
            expected: LISBON,
        });
        streams
    }

    pub fn response(&self) -> Option<Response<Body>> {
        let head = Response::builder().header("content-type", self.content_type);
        head.body(untidy::body(&self.body)).ok()
    }
}
