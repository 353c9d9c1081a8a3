//! Why a run with a model failed, and the response that says so.

use astromesh_core::http::response::{Response, error_response};
use hyper::StatusCode;
use hyper::header::{HeaderValue, RETRY_AFTER};
use std::time::Duration;

/// A failed run.
#[derive(Debug)]
pub(crate) struct RunError {
    pub(crate) status: StatusCode,
    pub(crate) detail: String,
    pub(crate) retry_after: Option<HeaderValue>,
    /// Set if the model server rejected the request.
    pub(crate) rejection: Option<ModelRejection>,
}

/// What a model server finds wrong with a request.
#[derive(Debug)]
pub(crate) enum ModelRejection {
    /// It is too long.
    TooLong,
    /// The server does not say what.
    Unexplained,
    /// Something else, such as a field that the server does not know: its message.
    Other(String),
}

impl RunError {
    /// The model or its provider failed: 502.
    pub(crate) fn bad_gateway(detail: impl Into<String>) -> Self {
        Self {
            status: StatusCode::BAD_GATEWAY,
            detail: detail.into(),
            retry_after: None,
            rejection: None,
        }
    }

    /// Nothing was run, because something else is not available: 503.
    pub(crate) fn unavailable(detail: impl Into<String>) -> Self {
        Self {
            status: StatusCode::SERVICE_UNAVAILABLE,
            ..Self::bad_gateway(detail)
        }
    }

    pub(crate) fn timeout(limit: Duration) -> Self {
        Self {
            status: StatusCode::GATEWAY_TIMEOUT,
            ..Self::bad_gateway(format!(
                "no final answer within {limit:?} (spec.orchestration.timeout_seconds)"
            ))
        }
    }

    pub(crate) fn into_response(self) -> Response {
        let mut response = error_response(self.status, self.detail);
        if let Some(after) = self.retry_after {
            response.headers_mut().insert(RETRY_AFTER, after);
        }
        response
    }
}
