//! The response to a run, as the chat completion that a model would send.

use crate::run::error::RunError;
use crate::run::event_stream::{DONE, drive, to_event};
use crate::run::outcome::{RunEnd, RunOutcome};
use crate::run::reader::{Progress, RunReader};
use astromesh_core::api::{RunAnswer, Usage};
use astromesh_core::clock;
use astromesh_core::http::response::{Response, event_stream, forbid_retry, is_event_stream, json};
use astromesh_core::model_api::error_reason::error_reason;
use astromesh_models::ApiFormat;
use futures_util::stream;
use hyper::StatusCode;
use hyper::body::Bytes;
use maia::Label;
use serde_json::{Value, json};
use uuid::Uuid;

/// One answer to a chat program.
pub(super) struct ChatCompletion {
    id: String,
    created: i64,
    agent: Label,
    is_stream: bool,
    /// Whether a stream ends with the number of tokens.
    has_usage: bool,
    /// Whether a chunk has named the role. Only the first one does, because clients join all texts of the chunks.
    has_role: bool,
}

impl ChatCompletion {
    pub(super) fn new(agent: Label, is_stream: bool, has_usage: bool) -> Self {
        Self {
            id: format!("chatcmpl-{}", Uuid::new_v4().simple()),
            created: clock::timestamp().as_second(),
            agent,
            is_stream,
            has_usage,
            has_role: false,
        }
    }

    /// The answer to a background task. It has no choices, so Open WebUI takes the question as the title and as the search query.
    /// With an empty text, it would find nothing in documents.
    pub(super) fn nothing(mut self) -> Response {
        match self.is_stream {
            true => event_stream(stream::iter([self.end(&RunAnswer::default())])),
            false => self.whole(&[], Usage::default()),
        }
    }

    /// Translates the response to a run.
    pub(super) async fn translate(mut self, reader: RunReader, response: Response) -> Response {
        if self.is_stream && response.status().is_success() && is_event_stream(response.headers()) {
            return self.stream(reader, response);
        }
        let is_idempotent = reader.is_idempotent;
        let outcome = reader.read(response).await;
        match self.answer(outcome, is_idempotent) {
            Ok(answer) if self.is_stream => {
                event_stream(stream::iter([self.text(&answer.answer), self.end(&answer)]))
            }
            Ok(answer) => {
                let message = json!({"role": "assistant", "content": answer.answer});
                let finish_reason = finish_reason(&answer);
                let choice =
                    json!({"index": 0, "message": message, "finish_reason": finish_reason});
                self.whole(&[choice], answer.usage)
            }
            Err(error) => {
                let mut response = json(error.status, &error_body(&error));
                if error.may_have_acted {
                    forbid_retry(&mut response);
                }
                response
            }
        }
    }

    fn stream(mut self, reader: RunReader, response: Response) -> Response {
        event_stream(drive(|events| async move {
            let send = |event: Bytes| drop(events.send(event));
            let mut report = |progress: Progress<'_>| match progress {
                Progress::Text(text) => send(self.text(text)),
                Progress::KeepAlive(comment) => send(comment),
            };
            let is_idempotent = reader.is_idempotent;
            let outcome = reader.follow(response, &mut report).await;
            match self.answer(outcome, is_idempotent) {
                Ok(answer) => {
                    if !self.has_role {
                        send(self.text(&answer.answer));
                    }
                    send(self.end(&answer));
                }
                // OpenAI's clients take a stream that only lacks `[DONE]` for a complete answer.
                Err(error) => send(to_event(&error_body(&error))),
            }
        }))
    }

    /// A chat can only show a text, so other content is an error.
    fn answer(&self, outcome: RunOutcome, is_idempotent: bool) -> Result<RunAnswer, RunError> {
        match outcome.end {
            RunEnd::Answered(answer) => Ok(answer),
            RunEnd::Failed(error) => Err(error),
            RunEnd::OtherContent => {
                let detail = format!(
                    "agent {:?} returned {} without the string answer: {:?}",
                    self.agent.as_str(),
                    outcome.status,
                    error_reason(&outcome.body)
                );
                Err(RunError::bad_gateway(detail).acted_if(!is_idempotent))
            }
        }
    }

    fn object(&self, kind: &str, choices: &[Value]) -> Value {
        json!({
            "id": self.id, "object": kind, "created": self.created, "model": format!("agent/{}", self.agent),
            "choices": choices,
        })
    }

    fn whole(&self, choices: &[Value], usage: Usage) -> Response {
        let mut completion = self.object("chat.completion", choices);
        completion["usage"] = json!(usage);
        json(StatusCode::OK, &completion)
    }

    fn chunk(&mut self, mut delta: Value, finish_reason: Option<&str>) -> Bytes {
        if !std::mem::replace(&mut self.has_role, true) {
            delta["role"] = "assistant".into();
        }
        let choice = json!({"index": 0, "delta": delta, "finish_reason": finish_reason});
        to_event(&self.object("chat.completion.chunk", &[choice]))
    }

    /// A chunk with a part of the text.
    fn text(&mut self, text: &str) -> Bytes {
        self.chunk(json!({ "content": text }), None)
    }

    /// The events after the text.
    fn end(&mut self, answer: &RunAnswer) -> Bytes {
        let mut events = vec![self.chunk(json!({}), Some(finish_reason(answer)))];
        if self.has_usage {
            let mut chunk = self.object("chat.completion.chunk", &[]);
            chunk["usage"] = json!(answer.usage);
            events.push(to_event(&chunk));
        }
        events.push(DONE);
        events.concat().into()
    }
}

fn finish_reason(answer: &RunAnswer) -> &'static str {
    answer.incomplete_reason().unwrap_or("stop")
}

/// The error in the format of OpenAI, with the steps of a run that may have acted.
fn error_body(error: &RunError) -> Value {
    let mut body = ApiFormat::OpenAi.body(error.status, None, None, &error.detail);
    if error.may_have_acted {
        body["error"]["may_have_acted"] = true.into();
        body["error"]["steps"] = json!(error.steps);
    }
    body
}

#[cfg(test)]
mod tests {
    use super::*;
    use astromesh_core::http::{full, read_bounded};
    use astromesh_core::streams::sse::Parser;

    #[tokio::test]
    async fn a_run_that_breaks_off_ends_with_an_error() {
        let completion = ChatCompletion::new(Label::new("ana").expect("a name"), true, false);
        let response = Response::new(full(to_event(&json!({"delta": "One"}))));
        let stream = completion.stream(RunReader::new("ana", false), response);
        let events = read_bounded(stream.into_body(), usize::MAX).await;
        let events = Parser::default().take(&events.expect("it ends in good order"));
        let last = events.expect("they are text").pop().expect("an event");
        let last: Value = serde_json::from_str(&last.data).expect("JSON");
        assert_eq!(last["error"]["type"], "server_error", "{last}");
    }
}
