//! The events of the mesh: `GET /v1/mesh/events` as a stream, and `GET /v1/mesh/history` as a list.

use crate::api::call::{Call, HandlerResult};
use crate::status::health;
use astromesh_core::api::CLIENT_HEADER;
use astromesh_core::http::response::{error_response, event_stream, json, mesh_off, unavailable};
use astromesh_mesh::events::{MAX_READERS, unix_seconds};
use hyper::StatusCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::TryAcquireError;

/// Responds to `GET /v1/mesh/events`.
pub(crate) async fn stream(call: Call<'_>) -> HandlerResult {
    let mesh = call.app.mesh.as_ref().ok_or_else(mesh_off)?;
    let (this, of) = (Arc::clone(call.app), Arc::clone(mesh));
    let status = move || health::mesh_status(&this, &of, &this.models.providers());
    let last_event_id = call.headers().get("last-event-id");
    let is_operator = call.headers().contains_key(CLIENT_HEADER);
    match mesh.events.stream(last_event_id, is_operator, status) {
        Ok(events) => Ok(event_stream(events)),
        Err(TryAcquireError::Closed) => {
            Err(unavailable("this node is stopping", Duration::from_secs(1)))
        }
        Err(TryAcquireError::NoPermits) => {
            let detail = format!("{MAX_READERS} clients already read the events; try again later");
            Err(unavailable(detail, Duration::from_secs(5)))
        }
    }
}

/// `GET /v1/mesh/history?since=SECONDS`: the events of that time, or all that are kept.
pub(crate) async fn history(call: Call<'_>) -> HandlerResult {
    let mesh = call.app.mesh.as_ref().ok_or_else(mesh_off)?;
    let query = call.request.uri().query().unwrap_or_default();
    let seconds = match query.strip_prefix("since=").map(str::parse::<f64>) {
        Some(Ok(seconds)) if seconds >= 0.0 => seconds,
        None if query.is_empty() => f64::INFINITY,
        _ => {
            let detail = "expected ?since=SECONDS, such as ?since=3600";
            return Err(error_response(StatusCode::BAD_REQUEST, detail));
        }
    };
    let events = mesh.events.since(unix_seconds() - seconds);
    Ok(json(StatusCode::OK, &events))
}
