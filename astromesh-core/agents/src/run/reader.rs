//! Reads the response to a run for the entry points, and makes an outcome of the verdict of the
//! [`RunJudge`]. The server of an agent may send a stream although the client asked for none, or the
//! reverse, and other nodes forward that unchanged.

use crate::run::body_start;
use crate::run::error::RunError;
use crate::run::outcome::{RunEnd, RunOutcome};
use crate::{MAX_RUN_RESPONSE_BYTES, check_encoding};
use astromesh_core::api::{AGENT_SERVER_HEADER, RunAnswer};
use astromesh_core::http::response::{Response, is_retry_forbidden};
use astromesh_core::http::{Body, chain, read_bounded};
use astromesh_core::json_object::JsonObject;
use astromesh_core::json_tree;
use astromesh_core::model_api::error_reason::error_reason;
use astromesh_core::runs::body::BodyFormat;
use astromesh_core::runs::judge::{CLOSE_TIMEOUT, RunJudge, Verdict};
use astromesh_core::streams::sse::Parser;
use http_body_util::BodyExt;
use hyper::body::Bytes;
use hyper::{HeaderMap, StatusCode};
use serde_json::Value;
use std::time::Duration;
use tokio::time::{timeout, timeout_at};

/// How much of the [`CLOSE_TIMEOUT`] the client waits after `[DONE]`.
const CLOSE_WAIT: Duration = Duration::from_secs(1);

/// The memory for the steps of a stream. Further steps are left out.
const MAX_STEP_BYTES: usize = 1_024 * 1_024;

/// Reads the response to one run.
pub(crate) struct RunReader {
    agent: String,
    /// Whether the request may be repeated, whatever it has done.
    pub(crate) is_idempotent: bool,
    /// The steps of a stream, for a server that does not repeat them at the end.
    steps: Vec<Value>,
    step_bytes: usize,
}

/// What a stream has before its end.
pub(crate) enum Progress<'a> {
    Text(&'a str),
    /// A call of the model has ended, so further text belongs to another message.
    EndOfMessage,
    KeepAlive(Bytes),
}

impl RunReader {
    pub(crate) fn new(agent: &str, is_idempotent: bool) -> Self {
        Self {
            agent: agent.to_owned(),
            is_idempotent,
            steps: Vec::new(),
            step_bytes: 0,
        }
    }

    /// Reads a response to its end.
    pub(crate) async fn read(self, response: Response) -> RunOutcome {
        self.follow(response, &mut |_| {}).await
    }

    /// The same, and reports the parts of a stream while they arrive.
    pub(crate) async fn follow(
        mut self,
        response: Response,
        report: &mut (dyn FnMut(Progress<'_>) + Send),
    ) -> RunOutcome {
        let (head, body) = response.into_parts();
        if !head.status.is_success() {
            let body = read_bounded(body, MAX_RUN_RESPONSE_BYTES).await;
            return self.read_error(head.status, head.headers, body.unwrap_or_default());
        }
        if let Err(reason) = check_encoding(&head.headers) {
            return self.incomplete(head.headers, &format!("it {reason}"));
        }
        let (start, body) = body_start::peek(body).await;
        if BodyFormat::of(&head.headers, &start) == BodyFormat::Events {
            let verdict = self.read_events(body, report).await;
            return match verdict.and_then(to_end) {
                Ok((end, json)) => self.with_steps(end, head.headers, json),
                Err(reason) => self.incomplete(head.headers, &reason),
            };
        }
        match read_bounded(body, MAX_RUN_RESPONSE_BYTES).await {
            Ok(body) => read_whole(head.status, head.headers, body),
            Err(error) => self.incomplete(head.headers, &chain(&error)),
        }
    }

    fn read_error(&self, status: StatusCode, headers: HeaderMap, body: Bytes) -> RunOutcome {
        let json = json_tree::outline_lossy(&body).unwrap_or_default();
        let is_of_node = json["detail"].is_string() && !headers.contains_key(AGENT_SERVER_HEADER);
        let mut error = parse_error(status, &json, &body);
        if !is_of_node {
            // A node says this in the body, because its header may come from the model.
            error.may_have_acted |= is_retry_forbidden(&headers);
            let colon = if error.detail.is_empty() { "" } else { ": " };
            error.detail = format!(
                "agent {:?}: its server answered with {status}{colon}{}",
                self.agent, error.detail
            );
        }
        RunOutcome {
            end: RunEnd::Failed(error),
            status,
            headers,
            body,
        }
    }

    /// The agent has begun to answer, and nobody knows how far it has come.
    fn incomplete(self, headers: HeaderMap, reason: &str) -> RunOutcome {
        let detail = format!(
            "agent {:?} did not complete its answer: {reason}",
            self.agent
        );
        let mut error = RunError::bad_gateway(detail).acted_if(!self.is_idempotent);
        error.steps = self.steps;
        RunOutcome::from_error(error, headers)
    }

    /// Returns the verdict on a stream, or why it cannot be read.
    async fn read_events(
        &mut self,
        mut body: Body,
        report: &mut (dyn FnMut(Progress<'_>) + Send),
    ) -> Result<Verdict, String> {
        let mut judge = RunJudge::default();
        let mut parser = Parser::default();
        let mut is_open = true;
        while is_open {
            let deadline = judge.deadline();
            let frame = match deadline {
                Some(deadline) => timeout_at(deadline, body.frame()).await.unwrap_or(None),
                None => body.frame().await,
            };
            let data = match frame {
                Some(Ok(frame)) => frame.into_data().unwrap_or_default(),
                Some(Err(_)) if deadline.is_some() => break,
                Some(Err(error)) => {
                    return Err(format!("the stream broke off: {}", chain(&*error)));
                }
                None => {
                    is_open = false;
                    // The last event may lack its line breaks.
                    Bytes::from_static(b"\n\n")
                }
            };
            let events = parser.take(&data).map_err(|error| error.to_string())?;
            if events.is_empty() && data.starts_with(b":") && data.ends_with(b"\n") {
                report(Progress::KeepAlive(data));
            }
            for event in events {
                let mut json = judge.read_event(event.data.as_bytes());
                if judge.is_decided() {
                    if is_open {
                        close(body).await;
                    }
                    return Ok(judge.verdict());
                }
                if let Some(delta) = json["delta"].as_str()
                    && !delta.is_empty()
                {
                    report(Progress::Text(delta));
                }
                if json["step"]["type"] == "model" {
                    report(Progress::EndOfMessage);
                }
                if json["step"].is_object() && self.step_bytes < MAX_STEP_BYTES {
                    self.step_bytes +=
                        event.data.len() + json_tree::overhead(event.data.as_bytes());
                    self.steps.push(json["step"].take());
                }
            }
        }
        Ok(judge.verdict())
    }

    /// The outcome of a stream. It gets the steps of that stream if the last event has none.
    fn with_steps(self, mut end: RunEnd, headers: HeaderMap, json: Bytes) -> RunOutcome {
        if let RunEnd::Answered(RunAnswer { steps, .. }) | RunEnd::Failed(RunError { steps, .. }) =
            &mut end
            && steps.is_empty()
            && !self.steps.is_empty()
            && let Ok(mut object) = JsonObject::parse(&json)
        {
            object.fill("steps", &self.steps);
            *steps = self.steps;
            return RunOutcome::from_json(end, headers, object.to_vec().into());
        }
        RunOutcome::from_json(end, headers, json)
    }
}

/// Returns the answer or the error of the server with its JSON, or why there is neither.
fn to_end(verdict: Verdict) -> Result<(RunEnd, Bytes), String> {
    match verdict {
        Verdict::Answer(json) => {
            let answer = RunAnswer::find(&json).ok_or("its answer is not valid JSON")?;
            Ok((RunEnd::Answered(answer), json))
        }
        Verdict::Failure(failure) | Verdict::UnknownForm(failure) => {
            let json = failure.json.ok_or(failure.reason)?;
            let outline = json_tree::outline_lossy(&json).unwrap_or_default();
            let error = parse_error(StatusCode::BAD_GATEWAY, &outline, &json);
            Ok((RunEnd::Failed(error), json))
        }
    }
}

fn parse_error(status: StatusCode, outline: &Value, text: &[u8]) -> RunError {
    let detail = match outline["detail"].as_str() {
        Some(detail) => detail.to_owned(),
        None => error_reason(text),
    };
    RunError {
        code: serde_json::from_value(outline["code"].clone()).ok(),
        may_have_acted: outline["may_have_acted"] == true,
        session_id: outline["session_id"].as_str().map(str::to_owned),
        steps: outline["steps"].as_array().cloned().unwrap_or_default(),
        ..RunError::new(status, detail)
    }
}

/// Lets a server end its stream after the last event.
async fn close(body: Body) {
    let rest = tokio::spawn(async move {
        drop(timeout(CLOSE_TIMEOUT, read_bounded(body, MAX_RUN_RESPONSE_BYTES)).await);
    });
    drop(timeout(CLOSE_WAIT, rest).await);
}

/// Reads the body of a success: JSON, JSON Lines or plain text.
fn read_whole(status: StatusCode, headers: HeaderMap, body: Bytes) -> RunOutcome {
    let format = BodyFormat::of(&headers, &body);
    if let Ok((end, json)) = to_end(format.judge(&body)) {
        let mut outcome = RunOutcome::from_json(end, headers, json);
        if outcome.status.is_success() {
            outcome.status = status;
        }
        return outcome;
    }
    let end = if format == BodyFormat::Text {
        let answer = String::from_utf8_lossy(&body).into_owned();
        RunEnd::Answered(RunAnswer {
            answer,
            ..RunAnswer::default()
        })
    } else {
        RunEnd::OtherContent
    };
    RunOutcome {
        end,
        status,
        headers,
        body,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use astromesh_core::http::response::event_stream;
    use futures_util::{StreamExt, stream};
    use hyper::header::CONTENT_TYPE;
    use tokio::time::sleep;

    #[tokio::test]
    async fn a_body_is_read_by_what_it_is() {
        const EVENTS: &str = "text/event-stream";
        for (kind, body, expected) in [
            ("application/json", r#"{"answer":"a","n":1e999}"#, "a"),
            ("application/json", r#"{"answer":"\ud83d"}"#, "\u{fffd}"),
            (
                "application/jsonl",
                "{\"delta\":\"a\"}\n{\"answer\":\"a\"}\n",
                "a",
            ),
            (
                "application/jsonl",
                "{\"delta\":\"a\"}\n{\"detail\":\"no\"}\n",
                "failed",
            ),
            (
                "text/plain",
                r#"{"error":"quoted"}"#,
                r#"{"error":"quoted"}"#,
            ),
            ("text/plain", " data: none", " data: none"),
            ("text/plain", "data: {\"answer\":\"a\"}\n\n", "a"),
            ("text/html", "<p>a</p>", "other"),
            (EVENTS, "{\n\"answer\": \"a\"\n}", "a"),
            (
                EVENTS,
                ": hi\n\ndata: {\"delta\":\"a\"}\n\ndata: [DONE]",
                "a",
            ),
            (EVENTS, "data: {\"error\":\"no\"}\n\n", "failed"),
            (EVENTS, "data: {\"delta\":\"a\"}\n\n", "may have acted"),
            (EVENTS, "data: 7\n\ndata: [DONE]\n\n", "may have acted"),
            (EVENTS, "", "may have acted"),
        ] {
            let bytes = body.as_bytes().chunks(1).map(Bytes::from_static);
            let mut response = event_stream(stream::iter(bytes));
            response
                .headers_mut()
                .insert(CONTENT_TYPE, kind.parse().expect("a type"));
            let outcome = RunReader::new("ana", false).read(response).await;
            let found = match &outcome.end {
                RunEnd::Answered(answer) => answer.answer.as_str(),
                RunEnd::OtherContent => "other",
                RunEnd::Failed(error) if error.may_have_acted => "may have acted",
                RunEnd::Failed(_) => "failed",
            };
            assert_eq!(found, expected, "{body}");
        }
    }

    /// Reads a response whose server takes two seconds for each line.
    async fn read_lines(kind: &'static str, lines: &[&str]) -> String {
        let mut parts = Vec::new();
        for line in lines {
            if kind == "text/event-stream" {
                parts.push(Bytes::from(format!("data: {line}\n\n")));
            } else {
                parts.push(Bytes::from(format!("{line}\n")));
            }
        }
        let mut response = event_stream(stream::iter(parts).then(|part| async move {
            sleep(Duration::from_secs(2)).await;
            part
        }));
        response
            .headers_mut()
            .insert(CONTENT_TYPE, kind.parse().expect("a type"));
        match RunReader::new("ana", false).read(response).await.end {
            RunEnd::Answered(answer) => answer.answer,
            RunEnd::OtherContent => "other".to_owned(),
            RunEnd::Failed(_) => "failed".to_owned(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_end_of_a_body_decides_the_outcome() {
        const ANSWER: &str = r#"{"answer":"a"}"#;
        const PROGRESS: &str = r#"{"status":"fine","detail":"Searching"}"#;
        const ERROR: &str = r#"{"error":"no"}"#;
        for (lines, expected) in [
            ([PROGRESS, ANSWER], "a"),
            ([ANSWER, PROGRESS], "a"),
            ([r#"{"delta":"a","error":""}"#, ANSWER], "a"),
            ([r#"{"answer":""}"#, ANSWER], "a"),
            ([ANSWER, r#"{"answer":"ab"}"#], "ab"),
            ([ANSWER, ERROR], "failed"),
            ([ANSWER, r#"{"detail":"no"}"#], "failed"),
            ([ERROR, "[DONE]"], "failed"),
        ] {
            for kind in ["text/event-stream", "application/jsonl"] {
                assert_eq!(read_lines(kind, &lines).await, expected, "{kind} {lines:?}");
            }
        }
        for (kind, lines, expected) in [
            (
                "text/event-stream",
                [ANSWER, r#"{"answer":"b"}"#, "[DONE]"],
                "failed",
            ),
            (
                "text/event-stream",
                [PROGRESS, r#"{"delta":"a"}"#, "[DONE]"],
                "a",
            ),
            ("application/jsonl", [PROGRESS, "{}", "{}"], "other"),
            ("text/markdown", ["See", ERROR, "here"], "other"),
            (
                "text/plain",
                ["See", ANSWER, "here"],
                "See\n{\"answer\":\"a\"}\nhere\n",
            ),
        ] {
            assert_eq!(read_lines(kind, &lines).await, expected, "{kind} {lines:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_can_store_its_history_after_the_last_event() {
        let (store, stored) = tokio::sync::oneshot::channel();
        let events = Bytes::from("data: {\"answer\":\"a\"}\n\ndata: [DONE]\n\n");
        let rest = stream::once(async move {
            sleep(Duration::from_secs(3)).await;
            store.send(()).expect("the test waits");
            Bytes::new()
        });
        let response = event_stream(stream::iter([events]).chain(rest));
        RunReader::new("ana", false).read(response).await;
        stored.await.expect("the handler is not cancelled");
    }
}
