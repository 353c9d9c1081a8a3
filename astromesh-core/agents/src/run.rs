//! What all parts know of a run: its request, its events, and how it ends.

pub(crate) mod body_start;
pub(crate) mod error;
pub(crate) mod event_stream;
pub(crate) mod history_message;
pub(crate) mod nesting;
pub(crate) mod outcome;
pub(crate) mod question;
pub(crate) mod reader;
pub(crate) mod run_request;
pub(crate) mod session_key;
pub(crate) mod text;
pub(crate) mod transcript;

use astromesh_core::identity::client_name::ClientName;
use astromesh_models::Models;
use astromesh_telemetry::traces::TraceHeaders;
use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use run_request::RunBody;
use session_key::SessionKey;
use std::sync::Arc;

/// Identifies a run. The node that received the request generates it.
pub(crate) const RUN_ID: HeaderName = HeaderName::from_static("x-astromesh-run");

/// Says that the node that had the run seems gone.
pub(crate) const IS_RESUMED: HeaderName = HeaderName::from_static("x-astromesh-resumed");

/// Marks the run of a chat. It has a hash of the client and of the `user` of the request.
pub(crate) const CHAT_USER: HeaderName = HeaderName::from_static("x-astromesh-chat-user");

/// Marks a request whose client is connected to this node, or is one of its channels. No other node would resume the run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalClient;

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
    /// Whether its request has the mark [`LocalClient`].
    pub(crate) has_local_client: bool,
}

impl Run {
    /// Its [`RUN_ID`], if it has one.
    pub(crate) fn id(&self) -> Option<&str> {
        self.headers.get(RUN_ID)?.to_str().ok()
    }

    pub(crate) fn is_resumed(&self) -> bool {
        self.headers.contains_key(IS_RESUMED)
    }

    /// Identifies the user, if this is the run of a chat.
    pub(crate) fn chat_user(&self) -> Option<&HeaderValue> {
        if self.body.request.session_id.is_some() {
            return None;
        }
        self.headers.get(CHAT_USER)
    }
}
