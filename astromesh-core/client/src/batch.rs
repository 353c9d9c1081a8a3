//! Batches: submits a list of prompts, waits until the nodes have answered them, and downloads the results.
//!
//! The nodes work on without the client. A hash of the requests in the metadata lets the same input find its batch again.

pub mod input;
pub mod table;

use crate::api::Json;
use crate::client::DaemonClient;
use crate::error::ClientError;
use astromesh_core::session_owner::hmac_digits;
use input::Input;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How often the state of a batch is requested.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long the daemon may be unreachable while the client waits.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(120);

/// The key in the metadata of a batch by which the same command finds it again.
const CONTENT: &str = "content";

/// What the daemon says of a batch.
#[derive(Clone, Debug, Deserialize)]
pub struct Batch {
    /// The id, which begins with `batch_`.
    pub id: String,
    /// The status, as in OpenAI's API: `in_progress`, `completed`, `failed` and others.
    pub status: String,
    /// When it was submitted, in Unix seconds.
    pub created_at: i64,
    /// What is wrong with the input, if the daemon has rejected it.
    #[serde(default)]
    pub errors: Option<BatchErrors>,
    /// The progress.
    pub request_counts: Counts,
    #[serde(default)]
    metadata: Option<BTreeMap<String, String>>,
}

/// Why the daemon rejected the input of a batch.
#[derive(Clone, Debug, Deserialize)]
pub struct BatchErrors {
    /// The errors.
    pub data: Vec<BatchError>,
}

/// An error in the input.
#[derive(Clone, Debug, Deserialize)]
pub struct BatchError {
    /// The line of the file, if the error is in one.
    pub line: Option<u32>,
    /// The cause, not escaped.
    pub message: String,
}

/// How many requests a batch has, and how many have ended.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Counts {
    /// All requests.
    pub total: u32,
    /// The requests that have an answer.
    pub completed: u32,
    /// The requests that have failed.
    pub failed: u32,
}

/// A list of batches.
#[derive(Debug, Deserialize)]
pub struct Page {
    /// The batches.
    pub data: Vec<Batch>,
}

#[derive(Debug, Deserialize)]
struct Uploaded {
    id: String,
}

#[derive(Debug, Serialize)]
struct NewBatch<'a> {
    input_file_id: &'a str,
    endpoint: &'a str,
    completion_window: &'a str,
    metadata: BTreeMap<&'a str, &'a str>,
}

/// Lists the latest `limit` batches of this client.
pub async fn list(daemon: &DaemonClient, limit: u32) -> Result<Json<'_, Page>, ClientError> {
    daemon.get_json(&format!("/v1/batches?limit={limit}")).await
}

/// Requests the state of a batch.
pub async fn get<'a>(daemon: &'a DaemonClient, id: &str) -> Result<Json<'a, Batch>, ClientError> {
    daemon.get_json(&format!("/v1/batches/{id}")).await
}

/// Cancels the requests of a batch that have not begun.
pub async fn cancel(daemon: &DaemonClient, id: &str) -> Result<(), ClientError> {
    let path = format!("/v1/batches/{id}/cancel");
    daemon
        .success(daemon.post(&path, Vec::new()).await?)
        .map(drop)
}

/// Deletes a batch and its results on all machines.
pub async fn delete(daemon: &DaemonClient, id: &str) -> Result<(), ClientError> {
    let path = format!("/v1/batches/{id}");
    daemon.success(daemon.delete(&path).await?).map(drop)
}

/// As [`delete`], but it is no error if the daemon rejects the request.
pub async fn discard(daemon: &DaemonClient, id: &str) -> Result<(), ClientError> {
    daemon.delete(&format!("/v1/batches/{id}")).await.map(drop)
}

/// How many seconds a batch still needs, if it goes on as before.
pub fn time_left(batch: &Batch) -> Option<i64> {
    let counts = batch.request_counts;
    let done = i64::from(counts.completed) + i64::from(counts.failed);
    let passed = Timestamp::now().as_second().checked_sub(batch.created_at)?;
    let left = i64::from(counts.total) - done;
    passed.checked_mul(left)?.checked_div(done)
}

/// Submits the requests, unless the daemon has a batch with the same ones that was not cancelled and has not failed.
///
/// # Errors
/// If the daemon does not respond, or rejects the file.
pub async fn submit(input: &Input, daemon: &DaemonClient) -> Result<Batch, ClientError> {
    let requests = input.requests();
    let content = hmac_digits(b"batch", requests.as_bytes());
    let known = list(daemon, 10_000).await?.parse()?;
    let same = known.data.into_iter().find(|batch| {
        let metadata = batch.metadata.iter().flatten();
        let mut contents = metadata.filter(|(key, _)| *key == CONTENT);
        contents.any(|(_, known)| *known == content)
            && !matches!(batch.status.as_str(), "cancelled" | "failed")
    });
    if let Some(batch) = same {
        return Ok(batch);
    }
    let file = daemon.upload("/v1/files", &requests).await?;
    let file: Uploaded = daemon.read(&daemon.success(file)?)?;
    let new = NewBatch {
        input_file_id: &file.id,
        endpoint: input.endpoint(),
        completion_window: "24h",
        metadata: BTreeMap::from([(CONTENT, &*content)]),
    };
    let batch = daemon
        .with_new_deadline()
        .post_json("/v1/batches", &new)
        .await?;
    // The batch has its own copy.
    daemon
        .with_new_deadline()
        .delete(&format!("/v1/files/{}", file.id))
        .await?;
    Ok(batch)
}

/// Waits until a batch has ended. Calls `on_progress` about once a second.
///
/// # Errors
/// If the requests for its state fail for two minutes.
pub async fn wait(
    daemon: &DaemonClient,
    mut batch: Batch,
    mut on_progress: impl FnMut(&Batch),
) -> Result<Batch, ClientError> {
    let mut last_answer = Instant::now();
    while matches!(
        batch.status.as_str(),
        "validating" | "in_progress" | "finalizing"
    ) {
        on_progress(&batch);
        sleep(POLL_INTERVAL).await;
        let daemon = daemon.with_new_deadline();
        let answer = get(&daemon, &batch.id).await;
        match answer.and_then(|answer| answer.parse()) {
            Ok(answer) => (batch, last_answer) = (answer, Instant::now()),
            // The node may be starting again.
            Err(_) if last_answer.elapsed() < OUTAGE_TIMEOUT => {}
            Err(error) => return Err(error),
        }
    }
    Ok(batch)
}

/// The results of a batch, as the daemon writes them: the answers, then the failures.
///
/// # Errors
/// If a download fails.
pub async fn download_results(daemon: &DaemonClient, id: &str) -> Result<String, ClientError> {
    let digits = id.trim_start_matches("batch_");
    let mut text = String::new();
    for kind in ["output", "errors"] {
        let path = format!("/v1/files/file-{kind}-{digits}/content");
        text += &daemon.text(&daemon.with_new_deadline().download(&path).await?)?;
    }
    Ok(text)
}
