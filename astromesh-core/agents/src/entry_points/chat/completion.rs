//! The response to a run, as the chat completion that a model would send.

use crate::run::error::RunError;
use crate::run::event_stream::drive_bursts;
use crate::run::outcome::{RunEnd, RunOutcome};
use crate::run::reader::{Progress, RunReader};
use astromesh_core::api::RunAnswer;
use astromesh_core::http::response::{Response, event_stream, forbid_retry, is_event_stream, json};
use astromesh_core::model_api::chat_completions::writer::CompletionWriter;
use astromesh_core::model_api::error_reason::error_reason;
use astromesh_core::streams::sse::to_event;
use astromesh_models::ApiFormat;
use futures_util::StreamExt;
use hyper::body::Bytes;
use maia::Label;
use serde_json::{Value, json};
use std::fmt;
use std::mem::take;

/// One answer to a chat program.
pub(super) struct ChatCompletion {
    writer: CompletionWriter<AgentModel>,
}

/// An agent as the model of a chat.
struct AgentModel(Label);

impl fmt::Display for AgentModel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "agent/{}", self.0)
    }
}

impl ChatCompletion {
    pub(super) fn new(agent: Label, is_stream: bool, has_usage: bool) -> Self {
        Self {
            writer: CompletionWriter::new(AgentModel(agent), is_stream, has_usage),
        }
    }

    /// The answer to a background task. It has no choices, so Open WebUI takes the question as the title and as the search query.
    /// With an empty text, it would find nothing in documents.
    pub(super) fn nothing(mut self) -> Response {
        self.writer.nothing()
    }

    /// Translates the response to a run.
    pub(super) async fn translate(mut self, reader: RunReader, response: Response) -> Response {
        if self.writer.is_stream()
            && response.status().is_success()
            && is_event_stream(response.headers())
        {
            return self.stream(reader, response);
        }
        let is_idempotent = reader.is_idempotent;
        let outcome = reader.read(response).await;
        match self.answer(outcome, is_idempotent) {
            Ok(answer) => self.writer.respond(&answer),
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
        let bursts = drive_bursts(|events| async move {
            let send = |event: Bytes| drop(events.send(event));
            let (mut has_text, mut needs_break) = (false, false);
            let mut report = |progress: Progress<'_>| match progress {
                Progress::Text(text) => {
                    if take(&mut needs_break) {
                        send(self.writer.text("\n\n"));
                    }
                    has_text |= !text.trim().is_empty();
                    send(self.writer.text(text));
                }
                // A chat program joins all text into one answer.
                Progress::EndOfMessage => needs_break |= take(&mut has_text),
                Progress::KeepAlive(comment) => send(comment),
            };
            let is_idempotent = reader.is_idempotent;
            let outcome = reader.follow(response, &mut report).await;
            match self.answer(outcome, is_idempotent) {
                Ok(answer) => {
                    if !self.writer.has_begun() {
                        send(self.writer.text(&answer.answer));
                    }
                    send(self.writer.end(&answer));
                }
                // OpenAI's clients take a stream that only lacks `[DONE]` for a complete answer.
                Err(error) => send(to_event(&error_body(&error))),
            }
        });
        event_stream(bursts.map(|events| events.concat().into()))
    }

    /// A chat can only show a text, so other content is an error.
    fn answer(&self, outcome: RunOutcome, is_idempotent: bool) -> Result<RunAnswer, RunError> {
        match outcome.end {
            RunEnd::Answered(answer) => Ok(answer),
            RunEnd::Failed(error) => Err(error),
            RunEnd::OtherContent => {
                let detail = format!(
                    "agent {:?} returned {} without the string answer: {:?}",
                    self.writer.model().0.as_str(),
                    outcome.status,
                    error_reason(&outcome.body)
                );
                Err(RunError::bad_gateway(detail).acted_if(!is_idempotent))
            }
        }
    }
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
