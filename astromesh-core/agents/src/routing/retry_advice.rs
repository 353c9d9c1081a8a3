//! A failed run that may have acted invites no repetition.
//!
//! The node that runs the agent marks such an error, and keeps the status of its cause. The first
//! node changes that status only after its router has counted it, so a rate limit ejects no replica.

use crate::MAX_RUN_RESPONSE_BYTES;
use crate::run::error::RunError;
use crate::run::outcome::with_run_headers;
use astromesh_core::api::AGENT_SERVER_HEADER;
use astromesh_core::http::response::{Response, is_retry_forbidden};
use astromesh_core::http::{full, read_bounded};
use astromesh_core::json_tree;
use astromesh_core::model_api::error_reason::error_reason;
use astromesh_router::Routed;
use hyper::StatusCode;

/// Whether a node has received the run, and has not responded.
pub(super) fn is_unknown(routed: &Routed) -> bool {
    routed.node.is_none() && matches!(routed.response.status().as_u16(), 502 | 504)
}

/// Adds to an error of the router that the run may have acted.
pub(super) async fn mark_acted(response: Response) -> Response {
    let (head, body) = response.into_parts();
    let body = read_bounded(body, MAX_RUN_RESPONSE_BYTES).await;
    let mut error = RunError::new(head.status, error_reason(&body.unwrap_or_default()));
    error.may_have_acted = true;
    with_run_headers(error.into_response(), head.headers)
}

/// Many clients and proxies know no `X-Should-Retry`, and take 429 and 503 for "nothing was done".
/// The server of an agent decides that for its own errors.
pub(super) async fn replace_status(response: Response) -> Response {
    if !matches!(response.status().as_u16(), 429 | 503)
        || !is_retry_forbidden(response.headers())
        || response.headers().contains_key(AGENT_SERVER_HEADER)
    {
        return response;
    }
    let (mut head, body) = response.into_parts();
    let Ok(body) = read_bounded(body, MAX_RUN_RESPONSE_BYTES).await else {
        let error = RunError::bad_gateway("the run has failed, and its error broke off");
        return with_run_headers(error.acted_if(true).into_response(), head.headers);
    };
    // The header may come from the model, so only the body says whether the run has acted.
    let is_harmless =
        json_tree::outline_lossy(&body).is_ok_and(|error| error["may_have_acted"] != true);
    if !is_harmless {
        head.status = StatusCode::BAD_GATEWAY;
    }
    Response::from_parts(head, full(body))
}
