//! Responses and runs of agents in the background: the client gets an id at once, and comes back for the answer, to any node. Each is a list
//! with one line.

use crate::Batches;
use crate::event_log::{StreamQuery, error_message};
use crate::head::{Head, Kind, PublicId};
use crate::json_text::{RawObject, on_one_line, raw};
use crate::rejection::{Rejection, of_disk, reject};
use crate::store::read_result;
use astromesh_core::api::RunState;
use astromesh_core::batch_file::BodyFields;
use astromesh_core::client_name::ClientName;
use astromesh_core::http::response::{Response, error_response};
use astromesh_core::model_api::ModelApi;
use astromesh_core::session_owner::SessionOwner;
use astromesh_models::ApiFormat;
use hyper::{HeaderMap, StatusCode};
use maia::Label;
use maia::jobs::{End, ListId};
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::RawValue;
use std::sync::Arc;
use uuid::Uuid;

const PATH: &str = "/v1/responses";

/// The only line of a background request's file.
#[derive(Serialize)]
struct InputLine<'a> {
    custom_id: &'a str,
    method: &'a str,
    url: &'a str,
    body: RawObject<'a>,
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
        let begun = self.begin_one(owner, is_local, PATH, Kind::Response { model }, body);
        let answer = match begun.await {
            Ok((id, _)) if fields.is_stream() => {
                self.stream_response(id, StreamQuery::default(), None).await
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
    ) -> Result<(ListId, Response), Rejection> {
        let _reservation = self.reserve(body.len() as u64)?;
        let mut body = RawObject::read(body)
            .map_err(|error| reject(StatusCode::BAD_REQUEST, error.to_string()))?;
        body.remove("background");
        let line = on_one_line(raw(&InputLine {
            custom_id: "",
            method: "POST",
            url: path,
            body,
        }));
        let id = ListId(Uuid::new_v4().as_u128());
        let path = self.store.unfinished(id);
        let written = tokio::fs::write(&path, format!("{line}\n")).await;
        written.map_err(of_disk)?;
        let head = Head {
            is_local,
            machine: self.machine_of(&owner),
            ..Head::new(owner, 1, self.choose_keepers(&[]), None, kind)
        };
        let public_id = PublicId::parse(&head.public_id(id));
        self.new_lines.lock().insert(id);
        self.add_list(id, head, Some(path)).await.map_err(of_disk)?;
        let public_id = public_id.expect("it is written as it is read");
        Ok((id, self.answer_when_safe(public_id).await?))
    }

    /// What a list with one line has for its client, and whether that is a failure.
    pub(crate) fn output_of(&self, id: ListId) -> Option<(bool, Box<RawValue>)> {
        let place = self.lists.lock().get(&id)?.index.places([0].into_iter());
        let result = read_result(&mut self.store.open_results(id).ok()?, *place.first()?).ok()?;
        Some((result.id.is_failure, result.output))
    }

    /// The response or the run as far as it is known. `None` if it is deleted.
    pub(crate) fn background_object(&self, id: ListId) -> Option<Box<RawValue>> {
        let head = self.head(id)?;
        let (end, is_done) = {
            let jobs = self.jobs.lock();
            let is_done = jobs.open_lines(id) == 0 && jobs.is_copied(id);
            (jobs.get(id)?.end, is_done)
        };
        let public_id = head.public_id(id);
        let object = |status: &str, error: Option<&str>| match &head.kind {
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
                status: status.to_owned(),
                detail: error.map(str::to_owned),
            }),
        };
        let object = |status: &str, error: Option<&str>| raw(&object(status, error));
        match end {
            Some(End::Deleted) => return None,
            Some(End::Cancelled) if !is_done => return Some(object("cancelled", None)),
            _ if !is_done => return Some(object("in_progress", None)),
            _ => {}
        }
        let (is_failure, output) = self.output_of(id)?;
        if is_failure {
            let output = serde_json::from_str(output.get()).unwrap_or_default();
            return Some(object("failed", Some(error_message(&output))));
        }
        let output: OutputLine<'_> = serde_json::from_str(output.get()).ok()?;
        let Ok(mut body) = RawObject::read(output.response.body.get().as_bytes()) else {
            return Some(object("failed", Some("the answer is no JSON object")));
        };
        // The client knows it by this id.
        body.set("id", &public_id);
        match &head.kind {
            Kind::Response { .. } => body.set("background", &true),
            _ => body.set("status", &"completed"),
        }
        Some(raw(&body))
    }
}
