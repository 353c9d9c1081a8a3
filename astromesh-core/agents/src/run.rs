//! What all parts know of a run: its request, its events, and how it ends.

pub(crate) mod body_start;
pub(crate) mod error;
pub(crate) mod event_stream;
pub(crate) mod history_message;
pub(crate) mod json_editor;
pub(crate) mod nesting;
pub(crate) mod outcome;
pub(crate) mod question;
pub(crate) mod reader;
pub(crate) mod run_request;
pub(crate) mod session_key;
pub(crate) mod text;

use astromesh_core::identity::client_name::ClientName;
use astromesh_models::Models;
use astromesh_telemetry::traces::TraceHeaders;
use hyper::HeaderMap;
use run_request::RunBody;
use session_key::SessionKey;
use std::sync::Arc;

/// One run of an agent.
pub(crate) struct Run {
    pub(crate) node_name: String,
    /// The headers of its request.
    pub(crate) headers: HeaderMap,
    pub(crate) body: RunBody,
    pub(crate) session: SessionKey,
    pub(crate) models: Arc<Models>,
    pub(crate) client: ClientName,
    pub(crate) trace_headers: TraceHeaders,
    /// What the client has of an answer of the model, if the node that had the run is gone.
    pub(crate) sent: Option<String>,
    /// Whether the file of the agent allows a repetition of this request, whatever it has done.
    pub(crate) is_idempotent: bool,
}
