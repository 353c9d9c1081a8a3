//! The response to a run, as the chat completion that a model would send.

use crate::MAX_RUN_RESPONSE_BYTES;
use crate::run::event_stream::{DONE, drive, to_event};
use astromesh_core::api::{AGENT_SERVER_HEADER, RunAnswer, Trouble, Usage};
use astromesh_core::http::response::{Response, event_stream, is_event_stream, json};
use astromesh_core::http::{Body, chain, read_bounded};
use astromesh_core::model_api::error_reason::error_reason;
use astromesh_core::streams::sse::Parser;
use astromesh_core::{clock, json_tree};
use astromesh_models::ApiFormat;
use futures_util::stream;
use http_body_util::BodyExt;
use hyper::StatusCode;
use hyper::body::Bytes;
use hyper::header::CONTENT_TYPE;
use hyper::http::response::Parts;
use maia::Label;
use serde::Deserialize;
use serde_json::{Value, json as value};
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

/// What the stream of a run has before its answer. Its steps are not for chat programs.
enum Progress<'a> {
    Text(&'a str),
    KeepAlive(Bytes),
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

    /// Translates the response to a run. The server of an agent may send a stream although the client asked for none, or the reverse.
    pub(super) async fn of_run(mut self, head: &Parts, body: Body) -> Response {
        if !head.status.is_success() {
            return ApiFormat::OpenAi.error(head.status, &self.reason(head, body).await);
        }
        let answer = match is_event_stream(&head.headers) {
            true if self.is_stream => return self.stream(body),
            true => read_events(body, |_| {}).await,
            false => self.read_whole(head, body).await,
        };
        match answer {
            Ok(answer) if self.is_stream => {
                event_stream(stream::iter([self.text(&answer.answer), self.end(&answer)]))
            }
            Ok(answer) => {
                let message = value!({"role": "assistant", "content": answer.answer});
                let finish_reason = finish_reason(&answer);
                let choice =
                    value!({"index": 0, "message": message, "finish_reason": finish_reason});
                self.whole(&[choice], answer.usage)
            }
            Err(reason) => ApiFormat::OpenAi.error(StatusCode::BAD_GATEWAY, &reason),
        }
    }

    /// Why a run has failed.
    async fn reason(&self, head: &Parts, body: Body) -> String {
        let body = read_bounded(body, MAX_RUN_RESPONSE_BYTES).await;
        let body = body.unwrap_or_default();
        match serde_json::from_slice::<Trouble>(&body) {
            Ok(trouble) if !head.headers.contains_key(AGENT_SERVER_HEADER) => trouble.detail,
            _ => {
                let (agent, status) = (self.agent.as_str(), head.status);
                let message = format!("agent {agent:?}: its server answered with {status}");
                match error_reason(&body) {
                    reason if reason.is_empty() => message,
                    reason => format!("{message}: {reason}"),
                }
            }
        }
    }

    /// Reads an answer that is JSON or plain text.
    async fn read_whole(&self, head: &Parts, body: Body) -> Result<RunAnswer, String> {
        let agent = self.agent.as_str();
        let body = read_bounded(body, MAX_RUN_RESPONSE_BYTES).await;
        let broke_off = |error| {
            format!(
                "agent {agent:?} did not complete its answer: {}",
                chain(&error)
            )
        };
        let body = body.map_err(broke_off)?;
        let kind = head.headers.get(CONTENT_TYPE);
        let is_text = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"));
        let text = || RunAnswer {
            answer: String::from_utf8_lossy(&body).into_owned(),
            ..RunAnswer::default()
        };
        let answer = RunAnswer::find(&body).or_else(|| is_text.then(text));
        answer.ok_or_else(|| {
            let (status, found) = (head.status, error_reason(&body));
            format!("agent {agent:?} returned {status} without the string answer: {found:?}")
        })
    }

    fn stream(mut self, body: Body) -> Response {
        event_stream(drive(|events| async move {
            let send = |event: Bytes| drop(events.send(event));
            let answer = read_events(body, |progress| match progress {
                Progress::Text(text) => send(self.text(text)),
                Progress::KeepAlive(comment) => send(comment),
            });
            match answer.await {
                Ok(answer) => {
                    if !self.has_role {
                        send(self.text(&answer.answer));
                    }
                    send(self.end(&answer));
                }
                // OpenAI's clients take a stream that only lacks `[DONE]` for a complete answer.
                Err(message) => {
                    let error = value!({"message": message, "type": "server_error"});
                    send(to_event(&value!({ "error": error })));
                }
            }
        }))
    }

    fn object(&self, kind: &str, choices: &[Value]) -> Value {
        value!({
            "id": self.id, "object": kind, "created": self.created, "model": format!("agent/{}", self.agent),
            "choices": choices,
        })
    }

    fn whole(&self, choices: &[Value], usage: Usage) -> Response {
        let mut completion = self.object("chat.completion", choices);
        completion["usage"] = value!(usage);
        json(StatusCode::OK, &completion)
    }

    fn chunk(&mut self, mut delta: Value, finish_reason: Option<&str>) -> Bytes {
        if !std::mem::replace(&mut self.has_role, true) {
            delta["role"] = "assistant".into();
        }
        let choice = value!({"index": 0, "delta": delta, "finish_reason": finish_reason});
        to_event(&self.object("chat.completion.chunk", &[choice]))
    }

    /// A chunk with a part of the text.
    fn text(&mut self, text: &str) -> Bytes {
        self.chunk(value!({ "content": text }), None)
    }

    /// The events after the text.
    fn end(&mut self, answer: &RunAnswer) -> Bytes {
        let mut events = vec![self.chunk(value!({}), Some(finish_reason(answer)))];
        if self.has_usage {
            let mut chunk = self.object("chat.completion.chunk", &[]);
            chunk["usage"] = value!(answer.usage);
            events.push(to_event(&chunk));
        }
        events.push(DONE);
        events.concat().into()
    }
}

fn finish_reason(answer: &RunAnswer) -> &'static str {
    answer.incomplete_reason().unwrap_or("stop")
}

/// Reads the events of a run up to its answer, or returns why there is none.
async fn read_events(
    mut body: Body,
    mut report: impl FnMut(Progress<'_>),
) -> Result<RunAnswer, String> {
    const BROKE_OFF: &str = "the run of the agent broke off before its answer was complete";
    let mut parser = Parser::default();
    // The text so far, for a server that does not repeat it at the end. `None` if it has become too long.
    let mut whole_text = Some(String::new());
    while let Some(Ok(frame)) = body.frame().await {
        let data = frame.into_data().unwrap_or_default();
        let events = parser.take(&data);
        let events = events.map_err(|error| format!("{BROKE_OFF}: {error}"))?;
        if events.is_empty() && data.starts_with(b":") && data.ends_with(b"\n") {
            report(Progress::KeepAlive(data));
        }
        for event in events {
            let json = json_tree::outline(event.data.as_bytes()).unwrap_or_default();
            if let Some(text) = json["delta"].as_str().filter(|text| !text.is_empty()) {
                report(Progress::Text(text));
                whole_text = whole_text.map(|whole| whole + text);
                whole_text.take_if(|whole| whole.len() > MAX_RUN_RESPONSE_BYTES);
            }
            if json["answer"].is_string() {
                return RunAnswer::deserialize(json).map_err(|error| error.to_string());
            } else if json["detail"].is_string()
                || json["error"].is_string()
                || json["error"].is_object()
            {
                let detail = json["detail"].as_str().map(str::to_owned);
                return Err(detail.unwrap_or_else(|| error_reason(event.data.as_bytes())));
            } else if event.data == "[DONE]" {
                let answer = whole_text.filter(|text| !text.is_empty());
                let answer = answer.ok_or("the stream of the agent ended without an answer")?;
                return Ok(RunAnswer {
                    answer,
                    ..RunAnswer::default()
                });
            }
        }
    }
    Err(format!("{BROKE_OFF}; try again"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use astromesh_core::http::full;

    #[tokio::test]
    async fn a_run_that_breaks_off_ends_with_an_error() {
        let completion = ChatCompletion::new(Label::new("ana").expect("a name"), true, false);
        let stream = completion.stream(full(to_event(&value!({"delta": "One"}))));
        let events = read_bounded(stream.into_body(), usize::MAX).await;
        let events = Parser::default().take(&events.expect("it ends in good order"));
        let last = events.expect("they are text").pop().expect("an event");
        let last: Value = serde_json::from_str(&last.data).expect("JSON");
        assert_eq!(last["error"]["type"], "server_error", "{last}");
    }
}
