//! Answers with the status 200 and each ending, in the format of each API. A complete one says "whole", and any other "half".

use super::clients::Client;
use astromesh_core::http::{Body, BoxError};
use astromesh_core::model_api::ModelApi::{
    self, ChatCompletions, Completions, Messages, OllamaChat, Responses,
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
    /// The body ends without an error, in the middle of an event.
    Closed,
    Broken,
    /// The server hangs, and the client leaves.
    Abandoned,
}

impl Ending {
    pub(super) const ALL: [Self; 8] = [
        Self::Complete,
        Self::BrokenAfterEnd,
        Self::Refused,
        Self::Failed,
        Self::Aborted,
        Self::Closed,
        Self::Broken,
        Self::Abandoned,
    ];

    pub(super) fn is_server_fault(self) -> bool {
        matches!(
            self,
            Self::Failed | Self::Aborted | Self::Closed | Self::Broken
        )
    }

    /// Whether the table has such a cell.
    pub(super) fn exists(self, client: Client, api: ModelApi) -> bool {
        match self {
            Self::Aborted => matches!(api, ChatCompletions | Completions | Responses),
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
            _ => write(last(api, is_stream, text, is_complete)),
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
    match api {
        ChatCompletions => json!({"choices": [{"delta": {"content": text}, "finish_reason": ""}]}),
        Completions => json!({"choices": [{"text": text, "finish_reason": ""}]}),
        Messages => {
            json!({"type": "content_block_delta", "index": 0, "delta": {"type": "text_delta", "text": text}})
        }
        Responses => json!({"type": "response.output_text.delta", "delta": text}),
        OllamaChat => json!({"message": {"content": text}, "done": false}),
        _ => json!({"response": text, "done": false}),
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

/// The last event of a stream, or the whole answer.
fn last(api: ModelApi, is_stream: bool, text: &str, is_complete: bool) -> Value {
    let (reason, status) = if is_complete {
        ("stop", "completed")
    } else {
        ("abort", "cancelled")
    };
    let response = json!({"object": "response", "status": status, "output_text": text});
    match (api, is_stream) {
        (ChatCompletions | Completions, true) => json!({"choices": [{"finish_reason": reason}]}),
        (ChatCompletions, false) => {
            json!({"choices": [{"message": {"content": text}, "finish_reason": reason}]})
        }
        (Completions, false) => json!({"choices": [{"text": text, "finish_reason": reason}]}),
        (Messages, true) => json!({"type": "message_stop"}),
        (Messages, false) => json!({"type": "message", "content": [{"text": text}]}),
        (Responses, true) => json!({"type": "response.completed", "response": response}),
        (Responses, false) => response,
        _ => {
            let mut event = token(api, if is_stream { "" } else { text });
            event["done"] = true.into();
            event
        }
    }
}
