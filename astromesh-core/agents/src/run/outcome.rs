//! How a run has ended. `reader` finds that out, and each entry point tells its client.

use crate::run::error::{ErrorCode, RunError};
use astromesh_core::api::{AGENT_SERVER_HEADER, RunAnswer};
use astromesh_core::http::full;
use astromesh_core::http::response::{Response, forbid_retry};
use astromesh_core::http::unforwarded_fields::remove_fields;
use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, StatusCode};
use serde_json::json;

/// The header fields that describe the bytes of a body.
pub(crate) const BODY_FIELDS: [&str; 6] = [
    "content-length",
    "etag",
    "content-md5",
    "digest",
    "content-digest",
    "repr-digest",
];

/// The outcome of a run.
#[derive(Debug)]
pub(crate) struct RunOutcome {
    pub(crate) end: RunEnd,
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    /// The answer or the error with every field that its sender wrote. Of a stream, it is the last
    /// event.
    pub(crate) body: Bytes,
}

/// What a run has come to.
#[derive(Debug)]
pub(crate) enum RunEnd {
    Answered(RunAnswer),
    /// The server of the agent reports a success in a format without an answer, such as HTML.
    OtherContent,
    Failed(RunError),
}

impl RunOutcome {
    /// The outcome that was found in the body of a successful response. `json` replaces that body.
    pub(crate) fn from_json(end: RunEnd, headers: HeaderMap, json: Bytes) -> Self {
        let status = match &end {
            RunEnd::Failed(error) => error.status,
            RunEnd::Answered(_) | RunEnd::OtherContent => StatusCode::OK,
        };
        let mut outcome = Self {
            end,
            status,
            headers,
            body: Bytes::new(),
        };
        outcome.set_json(json);
        outcome
    }

    /// A failure that this node has found in the response with these headers.
    pub(crate) fn from_error(error: RunError, headers: HeaderMap) -> Self {
        let json = json!(error).to_string();
        Self::from_json(RunEnd::Failed(error), headers, json.into())
    }

    /// Replaces the body.
    pub(crate) fn set_json(&mut self, json: Bytes) {
        remove_body_fields(&mut self.headers);
        self.headers
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        self.body = json;
    }

    /// Whether the run has failed, and a repetition may do harm.
    pub(crate) fn forbids_retry(&self) -> bool {
        matches!(&self.end, RunEnd::Failed(error) if error.may_have_acted)
    }

    /// Whether a node has not run the request, for this reason.
    pub(crate) fn is_refused(&self, code: ErrorCode) -> bool {
        matches!(&self.end, RunEnd::Failed(error) if error.code == Some(code))
            && !self.headers.contains_key(AGENT_SERVER_HEADER)
    }

    /// Whether no node has the agent.
    pub(crate) fn is_unknown_agent(&self) -> bool {
        self.status == StatusCode::NOT_FOUND && !self.headers.contains_key(AGENT_SERVER_HEADER)
    }

    /// The response of the run in one piece.
    pub(crate) fn into_response(self) -> Response {
        let forbids_retry = self.forbids_retry();
        let mut response = Response::new(full(self.body));
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers;
        if forbids_retry {
            forbid_retry(&mut response);
        }
        response
    }
}

/// Gives a response in another format the `headers` of its run, such as the name of the node.
pub(crate) fn with_run_headers(mut response: Response, mut headers: HeaderMap) -> Response {
    remove_body_fields(&mut headers);
    headers.extend(std::mem::take(response.headers_mut()));
    *response.headers_mut() = headers;
    response
}

fn remove_body_fields(headers: &mut HeaderMap) {
    remove_fields(headers, |name| {
        name == "content-encoding" || BODY_FIELDS.contains(&name)
    });
}
