//! Responses and runs of agents in the background: the client gets an id at once, and comes back for the answer, to any node. Each is a list
//! with one line.

use crate::Batches;
use crate::admission::append;
use crate::event_log::{StreamQuery, error_message};
use crate::head::{Head, Kind, PublicId};
use crate::json_text::on_one_line;
use crate::rejection::{Rejection, missing, of_disk, of_read, reject};
use crate::result_log::read_result;
use astromesh_core::api::{BatchState, DEPTH_HEADER, IDEMPOTENCY_KEY, REQUEST_ID_HEADER, RunState};
use astromesh_core::http::response::{Response, error_response};
use astromesh_core::identity::client_name::ClientName;
use astromesh_core::identity::session_owner::SessionOwner;
use astromesh_core::json_object::{JsonObject, raw};
use astromesh_core::json_tree;
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::batch_file::BodyFields;
use astromesh_core::random;
use astromesh_models::ApiFormat;
use hyper::header::{HeaderName, HeaderValue};
use hyper::{HeaderMap, Request, StatusCode};
use maia::Label;
use maia::jobs::{End, ListId};
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

const PATH: &str = "/v1/responses";

/// The headers that affect a run, beside those that name its client. No credential is among them.
const RUN_HEADERS: [HeaderName; 6] = [
    IDEMPOTENCY_KEY,
    REQUEST_ID_HEADER,
    DEPTH_HEADER,
    HeaderName::from_static("x-astromesh-session"),
    HeaderName::from_static("traceparent"),
    HeaderName::from_static("tracestate"),
];

fn read_run_headers(headers: &HeaderMap) -> BTreeMap<String, String> {
    let found = RUN_HEADERS.into_iter().filter_map(|name| {
        let mut values = headers
            .get_all(&name)
            .iter()
            .map(|value| String::from_utf8_lossy(value.as_bytes()));
        let mut value = values.next()?.into_owned();
        // Only this one is a list.
        if name == "tracestate" {
            for more in values {
                value = format!("{value},{more}");
            }
        }
        Some((name.to_string(), value))
    });
    found.collect()
}

/// Gives a request the stored headers of its run.
pub(crate) fn write_run_headers(stored: &BTreeMap<String, String>, headers: &mut HeaderMap) {
    for name in RUN_HEADERS {
        let value = stored.get(name.as_str());
        if let Some(Ok(value)) = value.map(|it| HeaderValue::from_bytes(it.as_bytes())) {
            headers.insert(name, value);
        }
    }
}

/// The only line of a background request's file.
#[derive(Serialize)]
struct InputLine<'a> {
    custom_id: &'a str,
    method: &'a str,
    url: &'a str,
    body: JsonObject<'a>,
}

/// The answer in a line of the output.
#[derive(Deserialize)]
struct OutputLine<'a> {
    #[serde(borrow)]
    response: OutputResponse<'a>,
}

#[derive(Deserialize)]
struct OutputResponse<'a> {
    #[serde(borrow)]
    body: &'a RawValue,
}

impl Batches {
    /// Stores a request of `owner` to `/v1/responses`, and answers with its id, or with a stream. `is_local` says whether the owner is a
    /// program on this machine.
    pub async fn begin_response(
        self: &Arc<Self>,
        owner: ClientName,
        is_local: bool,
        body: &[u8],
    ) -> Response {
        let fields = BodyFields::of(body);
        let model = fields.model();
        let begun = self.begin_one(
            owner.clone(),
            is_local,
            PATH,
            Kind::Response { model },
            body,
        );
        let answer = match begun.await {
            Ok((id, _)) if fields.is_stream() => {
                // Another node runs it if this one is drained.
                let request = Request::get(format!("{PATH}/{id}?stream=true")).body(());
                let (mut head, ()) = request.expect("an id is valid in a path").into_parts();
                owner.write(&mut head.headers);
                (self.stream_response(id, StreamQuery::default(), &head)).await
            }
            begun => begun.map(|(_, response)| response),
        };
        answer.unwrap_or_else(|(status, reason)| {
            ApiFormat::of(ModelApi::Responses).error(status, &reason)
        })
    }

    /// Stores a run of an agent, and answers with its id. The headers name the client and the owner of the session.
    pub async fn begin_run(
        self: &Arc<Self>,
        agent: &Label,
        headers: &HeaderMap,
        body: &[u8],
    ) -> Response {
        let kind = Kind::Run {
            agent: agent.to_string(),
            session_owner: SessionOwner::of_run(headers).text().map(str::to_owned),
            headers: read_run_headers(headers),
        };
        let path = format!("/v1/agents/{agent}/run");
        let begun = self.begin_one(ClientName::of_request(headers), false, &path, kind, body);
        let begun = begun.await.map(|(_, response)| response);
        begun.unwrap_or_else(|(status, reason)| error_response(status, reason))
    }

    /// Stores a list with one line.
    async fn begin_one(
        self: &Arc<Self>,
        owner: ClientName,
        is_local: bool,
        path: &str,
        kind: Kind,
        body: &[u8],
    ) -> Result<(PublicId, Response), Rejection> {
        let admitted = self.admit(body.len() as u64)?;
        if !self.nodes.has_runner() {
            let reason = "this node is drained or stops, and no other node with the service api can run a background request: send it again later";
            return Err(reject(StatusCode::SERVICE_UNAVAILABLE, reason));
        }
        let mut body = JsonObject::parse(body)
            .map_err(|error| reject(StatusCode::BAD_REQUEST, error.to_string()))?;
        body.remove("background");
        let line = on_one_line(raw(&InputLine {
            custom_id: "",
            method: "POST",
            url: path,
            body,
        }));
        let file = self.stage().await.map_err(of_disk)?;
        let file = append(file, format!("{line}\n")).await.map_err(of_disk)?;
        let head = Head {
            is_local,
            machine: self.machine_of(&owner),
            ..Head::new(owner, 1, self.choose_keepers(&[]), None, kind)
        };
        let id = head.public_id(ListId(random::uuid().as_u128()));
        Ok((id, self.submit(&admitted, id, head, file).await?))
    }

    /// What a list with one line has for its client, and whether that is a failure.
    pub(crate) fn output_of(&self, id: ListId) -> io::Result<(bool, Box<RawValue>)> {
        let place = (self.catalog.lock().get(id)).and_then(|it| it.index.places(0..1).pop());
        let place = place.ok_or(io::ErrorKind::NotFound)?;
        let result = read_result(&mut self.folder.open_results(id)?, place)?;
        Ok((result.id.is_failure, result.output))
    }

    /// The response or the run as far as it is known.
    pub(crate) fn background_object(&self, name: PublicId) -> Result<Box<RawValue>, Rejection> {
        self.describe_background(name, true)
    }

    /// The response or the run as it was when it was accepted. This reads no file.
    pub(crate) fn accepted_object(&self, name: PublicId) -> Result<Box<RawValue>, Rejection> {
        self.describe_background(name, false)
    }

    fn describe_background(
        &self,
        name: PublicId,
        with_result: bool,
    ) -> Result<Box<RawValue>, Rejection> {
        let id = name.list();
        let head = self.head(id).filter(|head| head.public_id(id) == name);
        let head = head.ok_or_else(|| missing(name))?;
        let (end, is_done) = {
            let jobs = self.store.jobs();
            let state = jobs.get(id).ok_or_else(|| missing(name))?;
            (state.end, with_result && jobs.is_complete(id))
        };
        let public_id = name.to_string();
        let object = |status: BatchState, error: Option<&str>| match &head.kind {
            Kind::Response { model } => json!({
                "id": public_id,
                "object": "response",
                "created_at": head.created,
                "status": status,
                "background": true,
                "model": model,
                "error": error.map(|message| json!({ "code": "server_error", "message": message })),
                "incomplete_details": null,
                "output": [],
                "parallel_tool_calls": true,
                "tool_choice": "auto",
                "tools": [],
            }),
            _ => json!(RunState {
                id: public_id.clone(),
                status,
                detail: error.map(str::to_owned),
            }),
        };
        let object = |status: BatchState, error: Option<&str>| raw(&object(status, error));
        match end {
            Some(End::Deleted) => return Err(missing(name)),
            Some(End::Cancelled) if !is_done => return Ok(object(BatchState::Cancelled, None)),
            _ if !is_done => return Ok(object(BatchState::InProgress, None)),
            _ => {}
        }
        let (is_failure, output) = self.output_of(id).map_err(|it| of_read(name, &it))?;
        if is_failure {
            let outline = json_tree::outline_lossy(output.get().as_bytes()).unwrap_or_default();
            let detail = error_message(&outline);
            // The error of a run keeps its fields, such as its steps.
            if head.is_run()
                && let Ok(line) = serde_json::from_str::<OutputLine<'_>>(output.get())
                && let Ok(mut error) = JsonObject::parse(line.response.body.get().as_bytes())
            {
                error.set("id", &public_id);
                error.set("status", &BatchState::Failed);
                error.set("detail", &detail);
                return Ok(raw(&error));
            }
            return Ok(object(BatchState::Failed, Some(&detail)));
        }
        let output = serde_json::from_str::<OutputLine<'_>>(output.get());
        let output = output.map_err(|error| of_read(name, &error.into()))?;
        let Ok(mut body) = JsonObject::parse(output.response.body.get().as_bytes()) else {
            return Ok(object(
                BatchState::Failed,
                Some("the answer is no JSON object"),
            ));
        };
        // The client knows it by this id.
        body.set("id", &public_id);
        match &head.kind {
            Kind::Response { .. } => body.set("background", &true),
            _ => body.set("status", &BatchState::Completed),
        }
        Ok(raw(&body))
    }
}
