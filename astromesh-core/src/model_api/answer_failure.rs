//! Whether a model server says that an answer has failed, although it began with the status 200.
//!
//! Failover, agents, batches, the health of replicas and the command line all ask here, so that they agree.

use memchr::memmem::Finder;
use serde_json::Value;
use std::fmt;
use std::sync::LazyLock;

/// The values of `finish_reason` with which servers end an answer that the model has not finished: those of vLLM and SGLang, of OpenRouter
/// and Mistral, and of DeepSeek.
const ABORTED: [&str; 3] = ["abort", "error", "insufficient_system_resource"];

/// The status of a response of vLLM that it has aborted.
const CANCELLED: &str = "cancelled";

/// Each failure contains one of these. Preparing a search takes longer than searching an event.
static MARKERS: LazyLock<[Finder<'_>; 4]> =
    LazyLock::new(|| ["error\"", "\"abort\"", "\"insufficient_", "\"cancelled\""].map(Finder::new));

/// How an answer has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnswerFailure<'a> {
    /// The server reports this error, which is a text or an object.
    Error(&'a Value),
    /// The server has ended the answer early, and names this reason. vLLM does that when it is stopped.
    Aborted(&'a str),
}

impl<'a> AnswerFailure<'a> {
    /// What an event of a stream says, or a whole answer, in the format of any model API. `None` if it reports no failure.
    pub fn of(event: &'a Value) -> Option<Self> {
        let error = &event["error"];
        let has_error = error.is_object() || error.is_string();
        match event["type"].as_str() {
            Some(kind) if kind.ends_with("error") && !has_error => return Some(Self::Error(event)),
            Some(kind) if kind.ends_with("error") => return Some(Self::Error(error)),
            Some("response.failed") => return Some(Self::Error(&event["response"]["error"])),
            Some("response.completed") if event["response"]["status"] == CANCELLED => {
                return Some(Self::Aborted(CANCELLED));
            }
            // The error of a step, such as a call of a tool, does not end the answer.
            Some(_) => return None,
            None if has_error => return Some(Self::Error(error)),
            None => {}
        }
        if event["object"] == "response" && event["status"] == CANCELLED {
            return Some(Self::Aborted(CANCELLED));
        }
        let choices = event["choices"].as_array()?.iter();
        let mut reasons = choices.filter_map(|choice| choice["finish_reason"].as_str());
        let reason = reasons.find(|reason| ABORTED.contains(reason))?;
        Some(Self::Aborted(reason))
    }

    /// Whether this JSON text may report a failure. Otherwise it need not be parsed.
    pub fn may_be_in(text: &[u8]) -> bool {
        MARKERS.iter().any(|marker| marker.find(text).is_some())
    }
}

/// The message of the error, or that the answer was aborted. The text is not escaped.
impl fmt::Display for AnswerFailure<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Error(Value::String(message)) => f.write_str(message),
            Self::Error(error) => f.write_str(&crate::model_api::error_reason::error_reason(
                error.to_string().as_bytes(),
            )),
            Self::Aborted(CANCELLED) => write!(f, "the answer broke off (status {CANCELLED})"),
            Self::Aborted(reason) => write!(f, "the answer broke off (finish_reason {reason})"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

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
            (ending("length"), None),
            (json!({"choices": [], "error": null}), None),
            (json!({"type": "tool", "error": "a step failed"}), None),
            (json!(["error"]), None),
        ] {
            let failure = AnswerFailure::of(&event).map(|it| it.to_string());
            assert_eq!(failure, expected, "{event}");
            assert!(expected.is_none() || AnswerFailure::may_be_in(event.to_string().as_bytes()));
        }
    }
}
