//! Batches: submits requests, waits until the nodes have answered them, and downloads the results.
//!
//! The nodes work on without the client. A hash of the requests in the metadata lets the same input find its batch again.

mod header;
pub mod input;
pub mod results;
mod rows;
pub mod table;
pub mod template;
pub mod text;

use crate::api::Json;
use crate::client::DaemonClient;
use crate::error::ClientError;
use astromesh_core::api::BatchState;
use astromesh_core::clock;
use astromesh_core::identity::session_owner::hmac_digits;
use astromesh_core::model_api::batch_file::LineError;
use input::Input;
use results::Results;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::iter::successors;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The shortest and the longest pause between two requests for the state of a batch.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(10);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long the daemon may be unreachable while the client waits.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(120);

/// The key in the metadata of a batch by which the same command finds it again.
const CONTENT: &str = "content";

/// The key for the hash of the template, which must match too. Batches of earlier releases lack it.
const PROMPT: &str = "prompt";

/// The key in the metadata that names the batch whose failed requests a batch retries.
const RETRY_OF: &str = "retry_of";

/// What the daemon says of a batch.
#[derive(Clone, Debug, Deserialize)]
pub struct Batch {
    /// The id, which begins with `batch_`.
    pub id: String,
    /// The status, as in OpenAI's API.
    pub status: BatchState,
    /// When it was submitted, in Unix seconds.
    pub created_at: i64,
    /// What is wrong with the input, if the daemon has rejected it.
    #[serde(default)]
    pub errors: Option<BatchErrors>,
    /// The progress.
    pub request_counts: Counts,
    /// Why the responding node cannot store batches now. It is not escaped.
    #[serde(default)]
    pub warning: Option<String>,
    #[serde(default)]
    metadata: Option<BTreeMap<String, String>>,
}

/// Why the daemon rejected the input of a batch.
#[derive(Clone, Debug, Deserialize)]
pub struct BatchErrors {
    /// The errors. Their messages are not escaped.
    pub data: Vec<LineError>,
}

impl Batch {
    /// Whether it gets further results.
    pub fn is_running(&self) -> bool {
        self.status.is_running()
    }

    /// Whether a client has cancelled it.
    pub fn is_cancelled(&self) -> bool {
        self.status == BatchState::Cancelled
    }

    fn has(&self, key: &str, value: &str) -> bool {
        self.status != BatchState::Failed && self.value(key) == Some(value)
    }

    fn value(&self, key: &str) -> Option<&str> {
        self.metadata.as_ref()?.get(key).map(String::as_str)
    }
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

/// Deletes a batch, its retries and their results on all machines.
pub async fn delete(daemon: &DaemonClient, id: &str) -> Result<(), ClientError> {
    let known = list_all(daemon).await?;
    for retry in retries(&known, id) {
        discard(&daemon.with_new_deadline(), &retry.id).await?;
    }
    let path = format!("/v1/batches/{id}");
    daemon.success(daemon.delete(&path).await?).map(drop)
}

/// Deletes one batch. It is no error if the daemon rejects the request.
pub async fn discard(daemon: &DaemonClient, id: &str) -> Result<(), ClientError> {
    daemon.delete(&format!("/v1/batches/{id}")).await.map(drop)
}

/// How many seconds a batch still needs, if it goes on as before.
pub fn time_left(batch: &Batch) -> Option<i64> {
    let counts = batch.request_counts;
    let done = i64::from(counts.completed) + i64::from(counts.failed);
    let passed = clock::timestamp()
        .as_second()
        .checked_sub(batch.created_at)?;
    let left = i64::from(counts.total) - done;
    passed.checked_mul(left)?.checked_div(done)
}

/// Returns the first batch of an input, followed by its retries in order. The list is empty if the
/// input is new. A cancelled batch that nobody has retried only counts with `with_cancelled`.
///
/// # Errors
/// If the daemon does not respond.
pub async fn find(
    input: &Input,
    daemon: &DaemonClient,
    with_cancelled: bool,
) -> Result<Vec<Batch>, ClientError> {
    let (content, prompt) = (hash(&input.requests), hash(&input.prompt));
    let known = list_all(daemon).await?;
    let firsts = known.iter().filter(|batch| {
        batch.has(CONTENT, &content) && batch.value(PROMPT).is_none_or(|it| it == prompt)
    });
    let chains = firsts.map(|first| {
        let retries = retries(&known, &first.id);
        [first]
            .into_iter()
            .chain(retries)
            .cloned()
            .collect::<Vec<_>>()
    });
    let is_abandoned = |chain: &Vec<Batch>| chain.len() == 1 && chain[0].is_cancelled();
    let chain = chains.min_by_key(is_abandoned);
    Ok(chain
        .filter(|it| with_cancelled || !is_abandoned(it))
        .unwrap_or_default())
}

async fn list_all(daemon: &DaemonClient) -> Result<Vec<Batch>, ClientError> {
    let daemon = daemon.with_new_deadline();
    Ok(list(&daemon, 10_000).await?.parse()?.data)
}

/// The retries of the batch `id`, in order. Each names the batch before it.
fn retries<'a>(known: &'a [Batch], id: &str) -> impl Iterator<Item = &'a Batch> {
    let retry_of = |id: &str| known.iter().find(|batch| batch.has(RETRY_OF, id));
    successors(retry_of(id), move |batch| retry_of(&batch.id)).take(known.len())
}

fn hash(text: &str) -> String {
    hmac_digits(b"batch", text.as_bytes())
}

/// Submits all requests of an input.
///
/// # Errors
/// If the daemon does not respond, or rejects the file.
pub async fn submit(input: &Input, daemon: &DaemonClient) -> Result<Batch, ClientError> {
    let (content, prompt) = (hash(&input.requests), hash(&input.prompt));
    let metadata = [(CONTENT, &*content), (PROMPT, &*prompt)];
    create(&input.requests, &input.endpoint, metadata.into(), daemon).await
}

/// Submits the requests that have no answer after the batch `last`. `None` if there are none.
///
/// # Errors
/// As [`submit`].
pub async fn retry(
    input: &Input,
    results: &Results,
    last: &Batch,
    daemon: &DaemonClient,
) -> Result<Option<Batch>, ClientError> {
    let requests = input.unanswered(results).collect::<Vec<_>>().join("\n");
    if requests.is_empty() {
        return Ok(None);
    }
    let batch = create(
        &requests,
        &input.endpoint,
        [(RETRY_OF, &*last.id)].into(),
        daemon,
    );
    batch.await.map(Some)
}

async fn create(
    requests: &str,
    endpoint: &str,
    metadata: BTreeMap<&str, &str>,
    daemon: &DaemonClient,
) -> Result<Batch, ClientError> {
    let file = daemon.upload("/v1/files", requests).await?;
    let file: Uploaded = daemon.read(&daemon.success(file)?)?;
    let new = NewBatch {
        input_file_id: &file.id,
        endpoint,
        completion_window: "24h",
        metadata,
    };
    let batch = daemon
        .with_new_deadline()
        .post_json("/v1/batches", &new)
        .await;
    // The batch has its own copy.
    let path = format!("/v1/files/{}", file.id);
    let deleted = daemon.with_new_deadline().delete(&path).await;
    batch.and_then(|batch| deleted.map(|_| batch))
}

/// Waits until a batch has ended. Calls `on_progress` with each state, at first often and later once a second.
///
/// # Errors
/// If the node rejects the token, or the requests for its state fail for two minutes.
pub async fn wait(
    daemon: &DaemonClient,
    mut batch: Batch,
    mut on_progress: impl FnMut(&Batch),
) -> Result<Batch, ClientError> {
    let (daemon, start) = (daemon.for_polling(), Instant::now());
    let mut last_answer = start;
    while batch.is_running() {
        on_progress(&batch);
        // The pause prolongs the wait by at most a quarter, so a short batch is not held up.
        sleep((start.elapsed() / 4).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
        let daemon = daemon.with_new_deadline();
        let answer = get(&daemon, &batch.id).await;
        match answer.and_then(|answer| answer.parse()) {
            Ok(answer) => (batch, last_answer) = (answer, Instant::now()),
            Err(error @ ClientError::Refused { status: 401, .. }) => return Err(error),
            // The node may be starting again.
            Err(_) if last_answer.elapsed() < OUTAGE_TIMEOUT => {}
            Err(error) => return Err(error),
        }
    }
    Ok(batch)
}
