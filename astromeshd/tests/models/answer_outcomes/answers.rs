//! Answers with the status 200 and each ending, in the format of each API. A complete one says "whole", and any other "half".

use super::clients::Client;
use astromesh_core::http::{Body, BoxError};
use astromesh_core::model_api::ModelApi::{self, ChatCompletions, Messages, OllamaChat, Responses};
use astromesh_core::model_api::row::Completion::{
    DoneFlag, FinishReason, ResponseEvent, StopFlag, StopReason,
};
use futures_util::{StreamExt, stream};
use http_body_util::StreamBody;
use hyper::Response;
use hyper::body::{Bytes, Frame};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::sleep;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Complete,
    /// The connection breaks after the last event.
    BrokenAfterEnd,
    Refused,
    Failed,
    Aborted,
    /// The body is whole, and the text in it lacks the sign of its end.
    Unfinished,
    /// The body has only empty lines.
    Blank,
    /// The body ends without an error, in the middle of an event.
    Closed,
    Broken,
    /// The server hangs, and the client leaves.
    Abandoned,
}

impl Ending {
    pub(super) const ALL: [Self; 10] = [
        Self::Complete,
        Self::BrokenAfterEnd,
        Self::Refused,
        Self::Failed,
        Self::Aborted,
        Self::Unfinished,
        Self::Blank,
        Self::Closed,
        Self::Broken,
        Self::Abandoned,
    ];

    pub(super) fn is_server_fault(self) -> bool {
        matches!(
            self,
            Self::Failed
                | Self::Aborted
                | Self::Unfinished
                | Self::Blank
                | Self::Closed
                | Self::Broken
        )
    }

    /// Whether the table has such a cell.
    pub(super) fn exists(self, client: Client, api: ModelApi) -> bool {
        let completion = api.completion().unwrap();
        match self {
            Self::Aborted if completion == StopReason => client == Client::Stream,
            Self::Aborted => matches!(completion, FinishReason | ResponseEvent),
            Self::Unfinished => client == Client::Whole && completion != ResponseEvent,
            Self::Blank => client == Client::Whole,
            Self::BrokenAfterEnd => client != Client::Whole,
            Self::Abandoned => client != Client::Batch,
            _ => true,
        }
    }

    pub(super) fn response(self, api: ModelApi, is_stream: bool) -> Response<Body> {
        let is_complete = matches!(self, Self::Complete | Self::BrokenAfterEnd);
        let text = if is_complete { "whole" } else { "half" };
        let (kind, before, after) = match (is_stream, api.is_ollama()) {
            (false, _) => ("application/json", "", ""),
            (true, true) => ("application/x-ndjson", "", "\n"),
            (true, false) => ("text/event-stream", "data: ", "\n\n"),
        };
        let write = |event: Value| format!("{before}{event}{after}");
        let mut parts = Vec::new();
        if is_stream {
            parts.push(write(token(api, text)));
        }
        parts.push(match self {
            Self::Refused => write(
                json!({"error": {"type": "invalid_request_error", "message": "no such role"}}),
            ),
            Self::Failed => write(failure(api, is_stream)),
            Self::Closed | Self::Broken | Self::Abandoned => format!("{before}{{\"id\":\"ha"),
            Self::Blank => "\n\n".to_owned(),
            _ => last(api, is_stream, text, self)
                .into_iter()
                .map(write)
                .collect(),
        });
        let parts =
            stream::iter(parts).map(|part| Ok::<_, BoxError>(Frame::data(Bytes::from(part))));
        let end = match self {
            Self::Broken | Self::BrokenAfterEnd => {
                stream::iter([Err("the server dies".into())]).boxed()
            }
            Self::Abandoned => stream::pending().boxed(),
            _ => stream::empty().boxed(),
        };
        let frames = parts.chain(end).then(async |frame| {
            sleep(Duration::from_millis(20)).await;
            frame
        });
        Response::builder()
            .header("content-type", kind)
            .body(Body::new(StreamBody::new(frames)))
            .unwrap()
    }
}

/// Older servers send an empty `finish_reason` with each one.
fn token(api: ModelApi, text: &str) -> Value {
    match api.completion().unwrap() {
        FinishReason if api == ChatCompletions => {
            json!({"choices": [{"delta": {"content": text}, "finish_reason": ""}]})
        }
        FinishReason => json!({"choices": [{"text": text, "finish_reason": ""}]}),
        StopReason => {
            json!({"type": "content_block_delta", "index": 0, "delta": {"type": "text_delta", "text": text}})
        }
        ResponseEvent => json!({"type": "response.output_text.delta", "delta": text}),
        DoneFlag if api == OllamaChat => json!({"message": {"content": text}, "done": false}),
        DoneFlag => json!({"response": text, "done": false}),
        StopFlag => json!({"content": text, "stop": false}),
    }
}

fn failure(api: ModelApi, is_stream: bool) -> Value {
    let error = json!({"message": "out of memory"});
    match api {
        Messages => json!({"type": "error", "error": error}),
        Responses if is_stream => json!({"type": "response.failed", "response": {"error": error}}),
        _ if api.is_ollama() => json!({"error": error["message"]}),
        _ => json!({ "error": error }),
    }
}

/// The last events of a stream, or the whole answer.
fn last(api: ModelApi, is_stream: bool, text: &str, ending: Ending) -> Vec<Value> {
    let is_complete = !ending.is_server_fault();
    let (reason, status) = match ending {
        Ending::Unfinished => (None, "in_progress"),
        Ending::Aborted => (Some("abort"), "cancelled"),
        _ => (Some("stop"), "completed"),
    };
    let stop_reason = is_complete.then_some("end_turn");
    let response = json!({"object": "response", "status": status, "output_text": text});
    let event = match (api.completion().unwrap(), is_stream) {
        (FinishReason, true) => json!({"choices": [{"finish_reason": reason}]}),
        (FinishReason, false) if api == ChatCompletions => {
            json!({"choices": [{"message": {"content": text}, "finish_reason": reason}]})
        }
        (FinishReason, false) => json!({"choices": [{"text": text, "finish_reason": reason}]}),
        (StopReason, true) => {
            let delta = json!({"type": "message_delta", "delta": {"stop_reason": stop_reason}});
            return vec![delta, json!({"type": "message_stop"})];
        }
        (StopReason, false) => {
            json!({"type": "message", "content": [{"text": text}], "stop_reason": stop_reason})
        }
        (ResponseEvent, true) => json!({"type": "response.completed", "response": response}),
        (ResponseEvent, false) => response,
        (flag @ (DoneFlag | StopFlag), _) => {
            let mut event = token(api, if is_stream { "" } else { text });
            event[if flag == DoneFlag { "done" } else { "stop" }] = is_complete.into();
            event
        }
    };
    vec![event]
}
