//! Files and batches as OpenAI's clients know them.

use crate::Batches;
use crate::head::{Head, Kind, PublicId};
use crate::nodes::{ListSummary, NodeCall};
use crate::rejection::{Rejection, missing};
use crate::result_files::ResultFile;
use astromesh_core::api::{BatchReplicas, BatchState, BatchStatus};
use astromesh_core::http::response::{Response, json};
use astromesh_core::identity::client_name::ClientName;
use astromesh_core::model_api::batch_file::LineError;
use hyper::StatusCode;
use maia::jobs::ListId;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::timeout;

/// The figures of a node's batches, files and background requests.
#[derive(Debug, Default)]
pub struct BatchMetrics {
    /// How many it stores, with those that are deleted.
    pub stored: usize,
    /// How many have requests without a result.
    pub unfinished: usize,
    /// How many requests it runs.
    pub running: usize,
    /// Those that lack a copy or another machine.
    pub replicas: BatchReplicas,
    /// Their disk space.
    pub disk_bytes: u64,
    /// How many new ones it has refused.
    pub refusals: u64,
    /// How many operations of the disk have failed for which no client waited.
    pub disk_errors: u64,
}

impl Batches {
    /// Describes a list or the results of a batch.
    pub(crate) fn object(&self, id: PublicId) -> Result<Response, Rejection> {
        let object = match id {
            PublicId::Results {
                batch,
                are_failures,
            } => self.results_object(batch, are_failures),
            PublicId::Response(_) | PublicId::Run(_) => {
                return Ok(json(StatusCode::OK, &self.background_object(id)?));
            }
            PublicId::File(list) | PublicId::Batch(list) => self.summary(list).map(|it| it.object),
        };
        Ok(json(StatusCode::OK, &object.ok_or_else(|| missing(id))?))
    }

    /// The files and batches of a client on this machine. Deleted ones are left out.
    pub(crate) fn summaries(&self, owner: &ClientName) -> Vec<ListSummary> {
        let machines = self.machine_clients();
        let ids: Vec<ListId> = {
            let catalog = self.catalog.lock();
            let own = catalog.listed().filter(|(_, list)| {
                list.head.is_from_host(owner) || list.head.owner_among(&machines) == *owner
            });
            own.map(|(id, _)| id).collect()
        };
        ids.into_iter().filter_map(|id| self.summary(id)).collect()
    }

    /// The figures of this node.
    pub fn metrics(&self) -> BatchMetrics {
        let (replicas, disk_bytes) = (self.replicas(), self.used_bytes());
        let jobs = self.store.jobs();
        BatchMetrics {
            stored: jobs.count_lists(),
            unfinished: jobs.open_lists().len(),
            running: jobs.count_claims(),
            replicas,
            disk_bytes,
            refusals: self.refusals.load(Ordering::Relaxed),
            disk_errors: self.disk_errors.load(Ordering::Relaxed),
        }
    }

    /// The batches that are not finished, on all nodes. Waits for other nodes, but at most for `limit`.
    pub async fn running(&self, limit: Duration) -> Vec<BatchStatus> {
        let mut running = BTreeMap::from_iter(self.running_here());
        let call = NodeCall::Running;
        let others = self.nodes.call_all::<Vec<(ListId, BatchStatus)>>(&call);
        let others = timeout(limit, others).await.unwrap_or_default();
        running.extend(others.into_iter().flat_map(|(_, lists)| lists));
        running.into_values().collect()
    }

    /// Says which batches of this node lack a copy or another machine.
    pub fn replicas(&self) -> BatchReplicas {
        let jobs = self.store.jobs();
        BatchReplicas {
            only_here: jobs.unreplicated().len() as u64,
            copying: jobs.incoming() as u64,
            held_requests: jobs.held_requests() as u64,
        }
    }

    pub(crate) fn running_here(&self) -> Vec<(ListId, BatchStatus)> {
        let open: Vec<_> = self.store.jobs().open_lists().collect();
        let running = open.into_iter().filter_map(|id| {
            let head = self.head(id);
            let head = head.filter(|head| matches!(head.kind, Kind::Batch { .. }))?;
            let total = head.terms.lines;
            let (completed, failed) = self.store.jobs().get(id)?.results.count(total);
            let status = BatchStatus {
                client: self.owner(&head).to_string(),
                total,
                completed,
                failed,
            };
            Some((id, status))
        });
        running.collect()
    }

    /// `None` if the list is deleted or unknown.
    fn summary(&self, id: ListId) -> Option<ListSummary> {
        let (end, (good, failed), is_complete) = {
            let jobs = self.store.jobs();
            let state = jobs.get(id)?;
            let counts = state.results.count(state.terms.lines);
            (state.end, counts, jobs.is_complete(id))
        };
        if self.is_deleted(id) {
            return None;
        }
        let (head, last_at) = {
            let catalog = self.catalog.lock();
            let list = catalog.get(id)?;
            (Arc::clone(&list.head), list.ended_at())
        };
        let object = match &head.kind {
            Kind::File {
                name,
                purpose,
                bytes,
            } => file_object(
                &head,
                &head.public_id(id).to_string(),
                name,
                purpose,
                *bytes,
            ),
            Kind::Batch { errors, .. } => {
                let status = match () {
                    () if !errors.is_empty() => BatchState::Failed,
                    () if good + failed < head.terms.lines && end.is_some() => {
                        BatchState::Cancelled
                    }
                    () if good + failed < head.terms.lines => BatchState::InProgress,
                    () if is_complete => BatchState::Completed,
                    // The client may read the results at another node.
                    () => BatchState::Finalizing,
                };
                let mut object = batch_object(&head, id, &status, (good, failed), last_at);
                // The client that waits may lack the scope to read the status of the node.
                if status.is_running()
                    && let Some(warning) = self.write_warning()
                {
                    object["warning"] = format!("{}: {warning}", self.context.node.name).into();
                }
                object
            }
            // Lists do not show it.
            Kind::Response { .. } | Kind::Run { .. } => Value::Null,
        };
        Some(ListSummary {
            id,
            head: Head::clone(&head),
            done: good + failed,
            object,
        })
    }

    /// Describes the output file of a batch, or the file with its errors.
    fn results_object(&self, batch: ListId, are_failures: bool) -> Option<Value> {
        let lifetime = self.lifetime(ResultFile {
            batch,
            are_failures,
        })?;
        let head = self.head(batch)?;
        let id = PublicId::of_results(batch, are_failures);
        let bytes = self
            .catalog
            .lock()
            .get(batch)?
            .index
            .output_bytes(are_failures);
        let name = format!("{id}.jsonl");
        let mut file = file_object(&head, &id, &name, "batch_output", bytes);
        file["created_at"] = lifetime.created.into();
        file["expires_at"] = lifetime.expires.into();
        Some(file)
    }
}

fn file_object(head: &Head, id: &str, name: &str, purpose: &str, bytes: u64) -> Value {
    json!({
        "id": id,
        "object": "file",
        "bytes": bytes,
        "created_at": head.created,
        "expires_at": head.ends(),
        "filename": name,
        "purpose": purpose,
        "status": "processed",
    })
}

fn batch_object(
    head: &Head,
    id: ListId,
    status: &BatchState,
    (good, failed): (u32, u32),
    last_at: u64,
) -> Value {
    let Kind::Batch {
        input_file,
        endpoint,
        window,
        metadata,
        errors,
        ..
    } = &head.kind
    else {
        return Value::Null;
    };
    let lines = head.terms.lines;
    let ended_at = |wanted| (*status == wanted).then_some(last_at);
    let results = |count: u32, are_failures| {
        let is_there = !status.is_running() && count > 0;
        is_there.then(|| PublicId::of_results(id, are_failures))
    };
    let errors: Vec<&LineError> = errors.iter().collect();
    json!({
        "id": head.public_id(id).to_string(),
        "object": "batch",
        "endpoint": endpoint,
        "errors": (!errors.is_empty()).then(|| json!({ "object": "list", "data": errors })),
        "input_file_id": input_file,
        "completion_window": window,
        "status": status,
        "output_file_id": results(good, false),
        "error_file_id": results(failed, true),
        "created_at": head.created,
        "in_progress_at": (lines > 0).then_some(head.created),
        "expires_at": head.ends(),
        "finalizing_at": ended_at(BatchState::Completed),
        "completed_at": ended_at(BatchState::Completed),
        "failed_at": ended_at(BatchState::Failed),
        "expired_at": null,
        "cancelling_at": ended_at(BatchState::Cancelled),
        "cancelled_at": ended_at(BatchState::Cancelled),
        "request_counts": { "total": lines, "completed": good, "failed": failed },
        "metadata": metadata,
    })
}
