//! Why a run failed, and the response that says so.

use astromesh_core::http::response::{Response, forbid_retry, json};
use hyper::StatusCode;
use hyper::header::{HeaderValue, RETRY_AFTER};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::time::Duration;

/// A failed run. As JSON, it is the body of the response, or the last event of a stream.
#[derive(Debug, Serialize)]
pub(crate) struct RunError {
    /// The status of its cause.
    #[serde(skip)]
    pub(crate) status: StatusCode,
    pub(crate) detail: String,
    /// Set if a program must tell this error from others with its status.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) code: Option<ErrorCode>,
    /// Whether a repetition may do harm. It is never set for an idempotent request.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) may_have_acted: bool,
    /// The session in which the model learns of its tool calls.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) session_id: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) steps: Vec<Value>,
    #[serde(skip)]
    pub(crate) retry_after: Option<HeaderValue>,
    /// Whether the response of the model forbids a retry, for example because it kills servers.
    #[serde(skip)]
    pub(crate) is_final: bool,
    /// Set if the model server rejected the request.
    #[serde(skip)]
    pub(crate) rejection: Option<ModelRejection>,
}

/// Why a request was not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ErrorCode {
    SessionBusy,
    RepeatedMessage,
}

/// What a model server finds wrong with a request.
#[derive(Debug)]
pub(crate) enum ModelRejection {
    /// A guardrail has blocked it, or its answer.
    Blocked,
    /// It is too long.
    TooLong,
    /// The words are about a length, but the cause can be other requests, a quota or a timeout.
    PerhapsTooLong,
    /// The server does not say what.
    Unexplained,
    /// Something else, such as a field that the server does not know: its message.
    Other(String),
}

impl RunError {
    pub(crate) fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        Self {
            status,
            detail: detail.into(),
            code: None,
            may_have_acted: false,
            session_id: None,
            steps: Vec::new(),
            retry_after: None,
            is_final: false,
            rejection: None,
        }
    }

    /// The agent, its model or its node failed: 502.
    pub(crate) fn bad_gateway(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_GATEWAY, detail)
    }

    /// Nothing was run, because something else is not available: 503.
    pub(crate) fn unavailable(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, detail)
    }

    pub(crate) fn timeout(limit: Duration) -> Self {
        let detail =
            format!("no final answer within {limit:?} (spec.orchestration.timeout_seconds)");
        Self::new(StatusCode::GATEWAY_TIMEOUT, detail)
    }

    /// The earlier runs of the session have taken too long: 409.
    pub(crate) fn session_busy(limit: Duration) -> Self {
        let detail = format!(
            "not run, because the earlier runs of its session have not ended within {limit:?} (spec.orchestration.timeout_seconds): send it again, or give independent questions sessions of their own"
        );
        Self {
            code: Some(ErrorCode::SessionBusy),
            ..Self::new(StatusCode::CONFLICT, detail)
        }
    }

    /// The server of the agent has got this message of a chat service before: 409.
    pub(crate) fn repeated_message() -> Self {
        let detail = "not run, because the agent's server has got this message before";
        Self {
            code: Some(ErrorCode::RepeatedMessage),
            ..Self::new(StatusCode::CONFLICT, detail)
        }
    }

    /// Whether the model server has rejected the request, and may get it in another form.
    pub(crate) fn allows_other_request(&self) -> bool {
        !matches!(self.rejection, None | Some(ModelRejection::Blocked))
    }

    /// The same error of a run that may have acted, if `condition` holds.
    pub(crate) fn acted_if(mut self, condition: bool) -> Self {
        self.may_have_acted |= condition;
        self
    }

    /// The response has the status of the cause, by which nodes judge the health of the agent.
    pub(crate) fn into_response(self) -> Response {
        let mut response = json(self.status, &self);
        if self.may_have_acted || self.is_final {
            forbid_retry(&mut response);
        }
        if !self.may_have_acted
            && let Some(after) = self.retry_after
        {
            response.headers_mut().insert(RETRY_AFTER, after);
        }
        response
    }
}
