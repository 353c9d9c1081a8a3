//! `POST /v1/agents/{name}/run`: the client gets the response of the agent while it arrives.

use crate::routing::request_body::{FirstFields, RequestBody};
use crate::service::Agents;
use astromesh_core::http::keep_alive::{StreamFormat, kept_alive};
use astromesh_core::http::response::Response;
use astromesh_core::http::{Body, full};
use astromesh_router::RequestOrigin;
use hyper::Request;
use hyper::body::Bytes;
use hyper::header::HeaderValue;
use maia::Label;
use serde_json::Value;
use std::sync::Arc;

/// What becomes of a request for a run.
#[derive(Debug)]
pub enum RunReply {
    /// The client gets this response.
    Response(Response),
    /// Nothing was run, because the client comes back for the answer. Store the request, and pass it
    /// to [`Agents::run_in_background`].
    Background(Request<Bytes>),
}

impl Agents {
    /// Answers a request for a run. A client that wants a stream gets keep-alive events while it waits.
    pub async fn answer_run(
        self: &Arc<Self>,
        client: &HeaderValue,
        origin: RequestOrigin,
        agent: Label,
        request: Request<Body>,
    ) -> RunReply {
        // Between nodes, a status means that the run has begun.
        if origin.is_node() {
            return RunReply::Response(self.run(Some(client), origin, &agent, request).await);
        }
        let (head, body) = request.into_parts();
        // A node that stops waits for the body as for the run.
        let receiving = self.context.local_load.begin();
        let (is_stream, body) = match self.read_short(&head.headers, body).await {
            Ok(RequestBody::Short(bytes)) => {
                // Only the run of a known agent is stored.
                self.search(agent.as_str()).await;
                match FirstFields::read(&bytes, &["\"stream\"", "\"background\""]) {
                    fields if fields.stream == Some(true) => (true, full(bytes)),
                    fields if fields.background == Value::Bool(true) && self.may_store(&agent) => {
                        return RunReply::Background(Request::from_parts(head, bytes));
                    }
                    _ => (false, full(bytes)),
                }
            }
            Ok(RequestBody::Unread(body)) => (false, body),
            Err(response) => return RunReply::Response(response),
        };
        drop(receiving);
        let request = Request::from_parts(head, body);
        let keep_alive = is_stream && self.context.settings.api.keep_alive;
        let (agents, client) = (Arc::clone(self), client.clone());
        let run = async move { agents.run(Some(&client), origin, &agent, request).await };
        RunReply::Response(kept_alive(run, keep_alive.then_some(StreamFormat::COMMENTS)).await)
    }
}
