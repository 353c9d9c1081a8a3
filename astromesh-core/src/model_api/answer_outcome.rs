//! How an answer has ended that began with the status 200, and how the model APIs report a failure after that status.

use super::error_reason::error_reason;
use super::markers::{Markers, has_field};
use super::row::Completion;
use super::server_error::{ErrorSubject, Excess, ServerError, named_status};
use crate::json_tree;
use hyper::StatusCode;
use serde_json::Value;
use std::fmt;
use std::sync::LazyLock;

/// The values of `finish_reason` with which servers end an answer that the model has not finished: those of vLLM and SGLang, of OpenRouter
/// and Mistral, and of DeepSeek.
const ABORTED: [&str; 3] = ["abort", "error", "insufficient_system_resource"];

/// The status of a response of vLLM that it has aborted.
const CANCELLED: &str = "cancelled";

/// Each failure contains one of these.
static FAILURE_MARKERS: LazyLock<Markers> =
    LazyLock::new(|| Markers::new(&["error\"", "\"abort\"", "\"insufficient_", "\"cancelled\""]));

/// How an answer has ended. The [`AnswerReader`](super::answer_reader::AnswerReader) decides that.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AnswerOutcome {
    /// All of it has arrived.
    Complete,
    /// The server reports this error about the request. LM Studio, for example, sends the status 200 before it looks at a request.
    Refused(Value),
    /// The server reports this error of its own, which is a text or an object.
    Failed(Value),
    /// The server has ended the answer early, with this field and value. vLLM does that when it is stopped.
    Aborted(String),
    /// The body ended or broke off before the answer was complete, for this reason.
    CutOff(String),
    /// Its client has left before the end.
    #[default]
    Abandoned,
}

/// What a server objects to, if its error clearly blames the request or the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Objection {
    /// The request is too large. Another server may have higher limits.
    Size,
    /// Anything else, such as the verdict of a guardrail or a moderation.
    Content,
}

impl AnswerOutcome {
    /// The outcome of an answer that is no stream, and has arrived with this body. `completion` is that of its API.
    pub fn of_whole(body: &[u8], completion: Option<Completion>) -> Self {
        if FAILURE_MARKERS.are_in(body)
            && let Ok(answer) = json_tree::outline(body)
            && let Some(failure) = Self::failure_in(&answer)
        {
            return failure;
        }
        // Without a length or chunks, the death of a server looks like the end of its answer.
        let body = body.trim_ascii();
        let is_open = |start: &[u8], end: &[u8]| body.starts_with(start) && !body.ends_with(end);
        if is_open(b"{", b"}") || is_open(b"[", b"]") {
            return Self::CutOff("it ends in the middle of its JSON".to_owned());
        }
        match completion.and_then(|completion| missing_end(body, completion)) {
            Some(reason) => Self::CutOff(reason.to_owned()),
            None => Self::Complete,
        }
    }

    /// The failure that an event or a whole answer reports, in the format of any model API.
    pub fn failure_in(event: &Value) -> Option<Self> {
        let error = &event["error"];
        let has_error = error.is_object() || error.is_string();
        let cancelled = || Self::Aborted(format!("status {CANCELLED}"));
        match event["type"].as_str() {
            Some(kind) if kind.ends_with("error") && !has_error => {
                return Some(Self::of_error(event));
            }
            Some(kind) if kind.ends_with("error") => return Some(Self::of_error(error)),
            Some("response.failed") => return Some(Self::of_error(&event["response"]["error"])),
            Some("response.completed") if event["response"]["status"] == CANCELLED => {
                return Some(cancelled());
            }
            // The error of a step, such as a call of a tool, does not end the answer.
            Some(_) => return None,
            // An empty field beside an answer reports nothing.
            None if is_empty(error) && event.as_object().is_some_and(|it| it.len() > 1) => {}
            None if has_error => return Some(Self::of_error(error)),
            None => {}
        }
        if event["object"] == "response" && event["status"] == CANCELLED {
            return Some(cancelled());
        }
        let choices = event["choices"].as_array()?.iter();
        let mut reasons = choices.filter_map(|choice| choice["finish_reason"].as_str());
        let reason = reasons.find(|reason| ABORTED.contains(reason))?;
        Some(Self::Aborted(format!("finish_reason {reason}")))
    }

    fn of_error(error: &Value) -> Self {
        let read = ServerError::of_event(error);
        if matches!(read.status.as_u16(), 400 | 422)
            || matches!(
                read.subject(),
                ErrorSubject::Blocked | ErrorSubject::Size(_)
            )
        {
            Self::Refused(error.clone())
        } else {
            Self::Failed(error.clone())
        }
    }

    /// The error that the server has reported, and the status that it would have had before the answer began.
    pub fn reported_error(&self) -> Option<(StatusCode, &Value)> {
        let (usual, error) = match self {
            Self::Refused(error) => (StatusCode::BAD_REQUEST, error),
            Self::Failed(error) => (StatusCode::INTERNAL_SERVER_ERROR, error),
            _ => return None,
        };
        Some((named_status(error).unwrap_or(usual), error))
    }

    /// What the reported error is about.
    pub fn subject(&self) -> Option<ErrorSubject> {
        let (_, error) = self.reported_error()?;
        Some(ServerError::of_event(error).subject())
    }

    /// What the server objects to. `None` for a rate limit, a failure of the server, or an error of an unclear kind.
    pub fn objection(&self) -> Option<Objection> {
        let (status, _) = self.reported_error()?;
        match self.subject()? {
            ErrorSubject::Size(_) => Some(Objection::Size),
            ErrorSubject::Generation => None,
            _ => matches!(status.as_u16(), 400 | 403 | 422).then_some(Objection::Content),
        }
    }

    /// Whether the server has ended the answer because its requests together need more context than it has.
    pub fn is_context_full(&self) -> bool {
        self.subject() == Some(ErrorSubject::Size(Excess::SharedContext))
    }

    /// Whether the server will not complete the answer.
    pub fn is_failure(&self) -> bool {
        !matches!(self, Self::Complete | Self::Abandoned)
    }

    /// Whether other requests should avoid the server.
    pub fn is_server_fault(&self) -> bool {
        matches!(self, Self::Failed(_) | Self::Aborted(_) | Self::CutOff(_))
    }
}

/// What shows that a server has not finished a text, although it has sent all of this body. An empty text is a valid answer.
pub fn missing_end(body: &[u8], completion: Completion) -> Option<&'static str> {
    static STOP_REASON: LazyLock<Markers> = LazyLock::new(|| Markers::new(&["\"stop_reason\""]));
    if !body.contains(&b'{') || body.trim_ascii_start().starts_with(b"<") {
        return Some("it has no JSON");
    }
    // Few answers are parsed.
    let answer = || json_tree::outline(body).unwrap_or_default();
    match completion {
        Completion::FinishReason | Completion::ResponseEvent => None,
        Completion::StopReason => {
            let lacks_reason = !STOP_REASON.are_in(body) && answer()["type"] == "message";
            lacks_reason.then_some("it has no stop_reason")
        }
        Completion::DoneFlag => {
            let is_open = has_field(body, "\"done\"", "false") && answer()["done"] == false;
            is_open.then_some("it has \"done\": false")
        }
        Completion::StopFlag => {
            let is_open = has_field(body, "\"stop\"", "false") && answer()["stop"] == false;
            is_open.then_some("it has \"stop\": false")
        }
    }
}

fn is_empty(error: &Value) -> bool {
    *error == "" || error.as_object().is_some_and(|fields| fields.is_empty())
}

/// The message of the server's error, or what has happened. The text is not escaped.
impl fmt::Display for AnswerOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Complete => f.write_str("the answer is complete"),
            Self::Refused(error) | Self::Failed(error) => match error {
                Value::String(message) => f.write_str(message),
                _ => f.write_str(&error_reason(error.to_string().as_bytes())),
            },
            Self::Aborted(reason) => write!(f, "the answer broke off ({reason})"),
            Self::CutOff(reason) => write!(f, "the answer broke off: {reason}"),
            Self::Abandoned => f.write_str("the client has left"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_whole_text_needs_the_end_that_its_api_has() {
        use Completion::{DoneFlag, FinishReason, StopFlag, StopReason};
        for (completion, body, is_complete) in [
            (FinishReason, "\n\n", false),
            (FinishReason, "<style>a {}</style>", false),
            (FinishReason, "{}", true),
            (
                FinishReason,
                r#"{"choices":[{"text":"","finish_reason":null}]}"#,
                true,
            ),
            (FinishReason, "data: {}\n\n", true),
            (
                StopReason,
                r#"{"type":"message","stop_reason":null}"#,
                false,
            ),
            (StopReason, r#"{"type":"message"}"#, false),
            (
                StopReason,
                r#"{"type":"message","content":[],"stop_reason":"end_turn"}"#,
                true,
            ),
            (DoneFlag, r#"{"done" : false}"#, false),
            (
                DoneFlag,
                r#"{"arguments":{"done":false},"done":true}"#,
                true,
            ),
            (DoneFlag, "{\"done\":false}\n{\"done\":true}\n", true),
            (StopFlag, r#"{"stop":false}"#, false),
            (StopFlag, r#"[{"content":""},{"content":""}]"#, true),
            (StopFlag, r#"[{"content":""}"#, false),
        ] {
            let outcome = AnswerOutcome::of_whole(body.as_bytes(), Some(completion));
            assert_eq!(outcome == AnswerOutcome::Complete, is_complete, "{body}");
        }
    }

    #[test]
    fn each_api_reports_a_failure_in_its_own_way() {
        let ending = |reason: &str| json!({"choices": [{}, {"finish_reason": reason}]});
        let broke_off = |reason: &str| format!("the answer broke off ({reason})");
        let no = || Some("no".to_owned());
        for (event, expected) in [
            (json!({"error": {"message": "no"}}), no()),
            (json!({"error": "no"}), no()),
            (json!({"error": {"message": "no"}, "choices": []}), no()),
            (json!({"type": "error", "error": {"message": "no"}}), no()),
            (json!({"type": "error", "message": "no"}), no()),
            (
                json!({"type": "response.failed", "response": {"error": {"message": "no"}}}),
                no(),
            ),
            (ending("abort"), Some(broke_off("finish_reason abort"))),
            (ending("error"), Some(broke_off("finish_reason error"))),
            (
                ending(ABORTED[2]),
                Some(broke_off("finish_reason insufficient_system_resource")),
            ),
            (
                json!({"type": "response.completed", "response": {"status": "cancelled"}}),
                Some(broke_off("status cancelled")),
            ),
            (
                json!({"object": "response", "status": "cancelled"}),
                Some(broke_off("status cancelled")),
            ),
            (ending("stop"), None),
            (json!({"choices": [], "error": {}}), None),
            (json!({"response": "a", "error": ""}), None),
            (ending("length"), None),
            (json!({"choices": [], "error": null}), None),
            (json!({"type": "tool", "error": "a step failed"}), None),
            (json!(["error"]), None),
        ] {
            let failure = AnswerOutcome::failure_in(&event).map(|it| it.to_string());
            assert_eq!(failure, expected, "{event}");
            assert!(expected.is_none() || FAILURE_MARKERS.are_in(event.to_string().as_bytes()));
        }
    }
}
