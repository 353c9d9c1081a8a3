//! Writes the answer of a run as the chat completion that a model would send.

use super::DONE;
use crate::api::{RunAnswer, Usage};
use crate::clock;
use crate::http::response::{Response, event_stream, json};
use crate::streams::sse::to_event;
use futures_util::stream;
use hyper::StatusCode;
use hyper::body::Bytes;
use serde::Serialize;
use serde_json::{Value, json};
use std::fmt::Display;
use uuid::Uuid;

/// One answer to a chat program. `M` displays the name of the model.
#[derive(Debug)]
pub struct CompletionWriter<M> {
    id: String,
    created: i64,
    model: M,
    is_stream: bool,
    /// Whether a stream ends with the number of tokens.
    has_usage: bool,
    /// Whether a chunk has named the role. Only the first one does, because clients join all texts of the chunks.
    has_role: bool,
}

/// A whole answer, or a chunk of one.
#[derive(Serialize)]
struct Completion<'a, C> {
    id: &'a str,
    object: &'a str,
    created: i64,
    model: String,
    choices: &'a [C],
    #[serde(skip_serializing_if = "Option::is_none")]
    usage: Option<Usage>,
}

#[derive(Serialize)]
struct ChunkChoice<'a> {
    index: u8,
    delta: ChunkDelta<'a>,
    finish_reason: Option<&'a str>,
}

#[derive(Serialize)]
struct ChunkDelta<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    content: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    role: Option<&'a str>,
}

impl<M: Display> CompletionWriter<M> {
    /// Begins an answer. `has_usage` says whether a stream ends with the number of tokens.
    pub fn new(model: M, is_stream: bool, has_usage: bool) -> Self {
        Self {
            id: format!("chatcmpl-{}", Uuid::new_v4().simple()),
            created: clock::timestamp().as_second(),
            model,
            is_stream,
            has_usage,
            has_role: false,
        }
    }

    /// The model that the answer names.
    pub fn model(&self) -> &M {
        &self.model
    }

    /// Whether the client wants a stream.
    pub fn is_stream(&self) -> bool {
        self.is_stream
    }

    /// Whether a chunk has been written.
    pub fn has_begun(&self) -> bool {
        self.has_role
    }

    /// The response without any text.
    pub fn nothing(&mut self) -> Response {
        match self.is_stream {
            true => event_stream(stream::iter([self.end(&RunAnswer::default())])),
            false => self.whole(&[], Usage::default()),
        }
    }

    /// The response with all of an answer.
    pub fn respond(&mut self, answer: &RunAnswer) -> Response {
        if self.is_stream {
            return event_stream(stream::iter([self.text(&answer.answer), self.end(answer)]));
        }
        let message = json!({"role": "assistant", "content": answer.answer});
        let finish_reason = finish_reason(answer);
        let choice = json!({"index": 0, "message": message, "finish_reason": finish_reason});
        self.whole(&[choice], answer.usage)
    }

    /// A chunk with a part of the text.
    pub fn text(&mut self, text: &str) -> Bytes {
        self.chunk(Some(text), None)
    }

    /// The events after the text.
    pub fn end(&mut self, answer: &RunAnswer) -> Bytes {
        let mut events = vec![self.chunk(None, Some(finish_reason(answer)))];
        if self.has_usage {
            let chunk = self.object::<Value>("chat.completion.chunk", &[], Some(answer.usage));
            events.push(to_event(&chunk));
        }
        events.push(Bytes::from_static(DONE.as_bytes()));
        events.concat().into()
    }

    fn object<'a, C>(
        &'a self,
        kind: &'a str,
        choices: &'a [C],
        usage: Option<Usage>,
    ) -> Completion<'a, C> {
        Completion {
            id: &self.id,
            object: kind,
            created: self.created,
            model: self.model.to_string(),
            choices,
            usage,
        }
    }

    fn whole(&self, choices: &[Value], usage: Usage) -> Response {
        let completion = self.object("chat.completion", choices, Some(usage));
        json(StatusCode::OK, &completion)
    }

    fn chunk(&mut self, content: Option<&str>, finish_reason: Option<&str>) -> Bytes {
        let role = (!std::mem::replace(&mut self.has_role, true)).then_some("assistant");
        let choice = ChunkChoice {
            index: 0,
            delta: ChunkDelta { content, role },
            finish_reason,
        };
        to_event(&self.object("chat.completion.chunk", &[choice], None))
    }
}

fn finish_reason(answer: &RunAnswer) -> &'static str {
    answer.incomplete_reason().unwrap_or("stop")
}
