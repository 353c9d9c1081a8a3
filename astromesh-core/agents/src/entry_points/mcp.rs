//! `POST /mcp`: the agents of the mesh as tools for clients of the Model Context Protocol.

mod cancel;
mod keep_alive;
mod messages;

use crate::Agents;
use crate::run::reader::RunReader;
use crate::run::run_request;
use crate::tools::mcp::{VERSION_HEADER, WITH_BATCHES};
use astromesh_core::http::response::{HandlerResult, Response, error_response, json};
use astromesh_core::http::{Body, read_bounded};
use astromesh_core::identity::session_owner::SessionOwner;
use astromesh_core::json_tree;
use astromesh_core::model_api::answer_outcome::AnswerOutcome;
use astromesh_core::model_api::answer_status::AnswerStatus;
use futures_util::FutureExt;
use futures_util::future::join_all;
use hyper::body::Bytes;
use hyper::header::{ACCEPT, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Request, StatusCode};
use keep_alive::{KeepAlive, copy_outcome};
use messages::{McpCall, McpRequest, accepted, list_tools};
use serde_json::Value;
use serde_json::value::RawValue;
use std::sync::Arc;

/// The most requests in a batch.
const MAX_BATCH: usize = 32;

/// The longest answer to one request. It has the text of an agent twice.
const MAX_RESPONSE_BYTES: usize = 16 * 1_024 * 1_024;

impl Agents {
    /// Answers a request of an MCP client at this address.
    pub async fn answer_mcp(
        self: &Arc<Self>,
        client: &HeaderValue,
        request: Request<Body>,
    ) -> HandlerResult {
        let (head, body) = request.into_parts();
        let body = self.read(body, crate::MAX_BODY).await?;
        // Clients of the revision with batches may not send this header.
        let version = head.headers.get(VERSION_HEADER);
        let may_be_batch = version.is_none_or(|version| version == WITH_BATCHES);
        let batch = may_be_batch.then(|| json_tree::parse_shallow::<Vec<Box<RawValue>>>(&body));
        Ok(match batch {
            Some(Ok(batch)) if !batch.is_empty() => {
                let keep_alive = self.keep_alive(&head, None);
                let (agents, client) = (Arc::clone(self), client.clone());
                let answer = async move { agents.answer_batch(&client, &head, &batch).await };
                keep_alive
                    .respond(answer.boxed(), MAX_BATCH * MAX_RESPONSE_BYTES)
                    .await
            }
            _ => self.answer_message(client, head, body).await,
        })
    }

    async fn answer_batch(
        self: &Arc<Self>,
        client: &HeaderValue,
        head: &Parts,
        batch: &[Box<RawValue>],
    ) -> Response {
        if batch.len() > MAX_BATCH {
            let detail = format!("a batch may have {MAX_BATCH} requests");
            return error_response(StatusCode::BAD_REQUEST, detail);
        }
        let status = AnswerStatus::default();
        status.set(true, &AnswerOutcome::Complete);
        let answers = batch.iter().map(|message| async {
            let body = Bytes::copy_from_slice(message.get().as_bytes());
            // One answer for all cannot report the progress of each.
            let mut head = head.clone();
            head.headers.remove(ACCEPT);
            let answer = self.answer_message(client, head, body).await;
            copy_outcome(&answer, &status);
            let answer = read_bounded(answer.into_body(), MAX_RESPONSE_BYTES).await;
            serde_json::from_slice::<Box<RawValue>>(&answer.ok()?).ok()
        });
        let answers: Vec<Box<RawValue>> = join_all(answers).await.into_iter().flatten().collect();
        if answers.is_empty() {
            return accepted();
        }
        let mut response = json(StatusCode::OK, &answers);
        response.extensions_mut().insert(status);
        response
    }

    async fn answer_message(
        self: &Arc<Self>,
        client: &HeaderValue,
        head: Parts,
        body: Bytes,
    ) -> Response {
        let owner = SessionOwner::of_run(&head.headers).session_key("");
        let caller = format!("{owner} {client:?}");
        let request = McpRequest::read(&head.headers, &json_tree::replace_lone_surrogates(&body));
        match request {
            Ok(McpRequest::List(id)) => list_tools(&id, &self.available().await),
            Ok(McpRequest::Call(call)) => self.answer_call(client, caller, head, call).await,
            Ok(McpRequest::Cancel(id)) => {
                self.cancel_call(caller, id).await;
                accepted()
            }
            Err(response) => response,
        }
    }

    /// Answers a call of a tool. If that takes long, a client that accepts events gets keep-alives.
    async fn answer_call(
        self: &Arc<Self>,
        client: &HeaderValue,
        caller: String,
        mut head: Parts,
        call: McpCall,
    ) -> Response {
        if let Some(trace) = &call.trace {
            trace.adopt(&mut head);
        }
        let keep_alive = self.keep_alive(&head, call.progress_token.clone());
        let cancelled = self.mcp_calls.begin(caller, call.id.clone());
        let (agents, client) = (Arc::clone(self), client.clone());
        let answer = async move {
            let run = async {
                let (reader, response) = match agents.of_tool(&call.tool).await {
                    Some(agent) => {
                        let run = run_request::for_agent(head, &agent, call.body.clone());
                        agents.begin_run(Some(&client), &agent, run).await
                    }
                    None => (
                        RunReader::new(&call.tool, true),
                        agents.not_found(&call.tool),
                    ),
                };
                reader.read(response).await
            };
            tokio::select! {
                outcome = run => call.finish(outcome),
                // The client expects no answer any more.
                () = cancelled.notified() => accepted(),
            }
        };
        keep_alive
            .respond(answer.boxed(), MAX_BATCH * MAX_RESPONSE_BYTES)
            .await
    }

    fn keep_alive(&self, head: &Parts, token: Option<Value>) -> KeepAlive {
        KeepAlive::new(&head.headers, token, self.context.settings.api.keep_alive)
    }
}
