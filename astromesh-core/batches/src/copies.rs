//! Copies lists and results from other machines, and gives them to others.

use crate::Batches;
use crate::head::{Head, Kind, PublicId};
use crate::nodes::{ListSummary, NodeCall};
use crate::store::{StoredResult, read_result};
use crate::stream::{body_of_file, body_of_texts};
use crate::write_results::NewResults;
use astromesh_core::http::response::{Response, error_response, json};
use astromesh_core::http::{Body, read_bounded};
use http_body_util::BodyExt;
use hyper::StatusCode;
use hyper::body::{Body as _, Bytes};
use hyper::header::CONTENT_LENGTH;
use maia::jobs::{Input, KeeperId, ListId, Terms};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::fs::File;
use tokio::io::AsyncWriteExt;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

/// The longest head of a list.
const MAX_HEAD_BYTES: usize = 1_024 * 1_024;

/// The most bytes of results in one copy. Further results follow in the next one.
const MAX_COPY_BYTES: usize = 32 * 1_024 * 1_024;

/// How long a copy may pause.
const PAUSE: Duration = Duration::from_secs(10);

/// A copy that is ahead of the limit on the bandwidth by less than this goes on. Timers are not more exact.
const MIN_PAUSE: Duration = Duration::from_millis(10);

/// How long a node accepts no replicas after one did not fit. The next machine in the order of that batch gets it.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(30);

/// The most disk space that a replica which moves here must leave free for the results of running batches. Otherwise it is a tenth of the limit.
const MAX_HEADROOM_BYTES: u64 = 32 * 1_024 * 1_024;

impl Batches {
    /// Answers another node.
    pub async fn answer_node(self: &Arc<Self>, body: Bytes) -> Response {
        match serde_json::from_slice(&body) {
            Ok(call) => {
                let not_here = |_| error_response(StatusCode::NOT_FOUND, "the list is not here");
                self.answer_call(call).await.unwrap_or_else(not_here)
            }
            Err(error) => error_response(StatusCode::BAD_REQUEST, error.to_string()),
        }
    }

    async fn answer_call(self: &Arc<Self>, call: NodeCall) -> io::Result<Response> {
        let ok = |body: Body| Response::new(body);
        Ok(match call {
            NodeCall::Tell { from, message } => {
                self.tell(Input::Receive { from, message });
                json(StatusCode::OK, &())
            }
            NodeCall::Head { list } => {
                let head = self.head(list).ok_or(io::ErrorKind::NotFound)?;
                json(StatusCode::OK, &*head)
            }
            NodeCall::Lines { list } => {
                let file = self.store.open_lines(list)?;
                let bytes = file.metadata()?.len();
                let mut response = ok(body_of_file(file));
                response.headers_mut().insert(CONTENT_LENGTH, bytes.into());
                response
            }
            NodeCall::Results { list, lines } => {
                let (places, mut file) = {
                    let lists = self.lists.lock();
                    let index = &lists.get(&list).ok_or(io::ErrorKind::NotFound)?.index;
                    (
                        index.places(lines.into_iter()),
                        self.store.open_results(list)?,
                    )
                };
                ok(body_of_texts(places.into_iter().map(move |place| {
                    let result = read_result(&mut file, place)?;
                    let mut line = serde_json::to_vec(&result)?;
                    line.push(b'\n');
                    Ok(line)
                })))
            }
            NodeCall::Owned { owner } => {
                let lists: Vec<ListSummary> = self.summaries(&owner);
                json(StatusCode::OK, &lists)
            }
            NodeCall::Running => json(StatusCode::OK, &self.running_here()),
        })
    }

    pub(crate) fn head(&self, id: ListId) -> Option<Arc<Head>> {
        self.lists
            .lock()
            .get(&id)
            .map(|list| Arc::clone(&list.head))
    }

    /// Copies a list from another machine.
    pub(crate) async fn copy_list(self: Arc<Self>, list: ListId, terms: Terms, from: KeeperId) {
        let copied = self.try_to_copy(list, &terms, from).await;
        if let Err(error) = &copied {
            use io::ErrorKind::{PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
            if let QuotaExceeded | StorageFull | ReadOnlyFilesystem | PermissionDenied =
                error.kind()
            {
                log::warn!("cannot store a replica of a batch: {error}");
                *self.full_until.lock() = self.now() + FULL_DISK_PAUSE;
            } else {
                log::debug!("cannot copy a batch from another machine: {error}");
            }
            // It may not exist.
            drop(tokio::fs::remove_file(self.store.unfinished(list)).await);
        }
        let has_gained = copied.is_ok();
        self.tell(Input::Copied { list, has_gained });
    }

    async fn try_to_copy(
        self: &Arc<Self>,
        id: ListId,
        terms: &Terms,
        from: KeeperId,
    ) -> io::Result<()> {
        if self.is_over_disk_limit() {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        let answer = self.nodes.call(from, &NodeCall::Head { list: id }).await;
        let answer = answer.ok_or(io::ErrorKind::NotConnected)?;
        let head = read_bounded(answer.into_body(), MAX_HEAD_BYTES).await;
        let mut head: Head = serde_json::from_slice(&head.map_err(io::Error::other)?)?;
        head.is_local = false;
        if head.terms != *terms {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let lines = self.store.unfinished(id);
        if !self.has_same_lines(&head, &lines).await {
            let answer = self.nodes.call(from, &NodeCall::Lines { list: id }).await;
            let answer = answer.ok_or(io::ErrorKind::NotConnected)?;
            let limit = self.nodes.router.settings.limits.batch_disk_bytes;
            let is_moved = !terms.keepers.contains(&self.me());
            let headroom = (limit / 10).min(MAX_HEADROOM_BYTES) * u64::from(is_moved);
            let bytes = answer.body().size_hint().lower().min(limit) + headroom;
            let no_room = |(_, reason)| io::Error::new(io::ErrorKind::QuotaExceeded, reason);
            let _reservation = self.reserve(bytes).map_err(no_room)?;
            self.download(id, answer.into_body(), &lines).await?;
            check_length(&head, &lines)?;
        }
        self.add_list(id, head, Some(lines)).await
    }

    /// Writes a body into a file.
    async fn download(&self, id: ListId, mut body: Body, path: &Path) -> io::Result<()> {
        let mut file = File::create(path).await?;
        while let Some(data) = self.next_part(id, &mut body).await? {
            file.write_all(&data).await?;
        }
        file.flush().await
    }

    /// Reads results until the body ends, breaks off or is long enough.
    async fn read_results(&self, id: ListId, mut body: Body) -> Vec<StoredResult> {
        let mut bytes = Vec::new();
        while bytes.len() < MAX_COPY_BYTES
            && let Ok(Some(data)) = self.next_part(id, &mut body).await
        {
            bytes.extend_from_slice(&data);
        }
        let lines = bytes.split_inclusive(|byte| *byte == b'\n');
        let results = lines.map_while(|line| serde_json::from_slice(line).ok());
        results.collect()
    }

    /// Reads the next part of a copy, within the limit on the bandwidth. `None` at its end.
    async fn next_part(&self, id: ListId, body: &mut Body) -> io::Result<Option<Bytes>> {
        let Some(frame) = timeout(PAUSE, body.frame()).await? else {
            return Ok(None);
        };
        let data = frame.map_err(io::Error::other)?.into_data();
        let data = data.unwrap_or_default();
        let pause = self.jobs.lock().pace(self.now(), id, data.len());
        if pause > MIN_PAUSE {
            sleep(pause).await;
        }
        Ok(Some(data))
    }

    /// Links the lines of a batch to those of its input file, if this machine has the file.
    async fn has_same_lines(self: &Arc<Self>, head: &Head, lines: &Path) -> bool {
        let Kind::Batch { input_file, .. } = &head.kind else {
            return false;
        };
        let Some(PublicId::File(file)) = PublicId::parse(input_file) else {
            return false;
        };
        let (own, lines) = (Arc::clone(self), lines.to_owned());
        let linked = spawn_blocking(move || own.store.link_lines(file, &lines));
        matches!(linked.await, Ok(Ok(())))
    }

    /// Copies results from another machine.
    pub(crate) async fn copy_results(
        self: Arc<Self>,
        list: ListId,
        lines: Vec<u32>,
        from: KeeperId,
    ) {
        let answer = if self.is_over_disk_limit() {
            None
        } else {
            let call = NodeCall::Results { list, lines };
            self.nodes.call(from, &call).await
        };
        let results = match answer {
            Some(answer) => self.read_results(list, answer.into_body()).await,
            None => Vec::new(),
        };
        if results.is_empty() {
            let has_gained = false;
            return self.tell(Input::Copied { list, has_gained });
        }
        let are_copied = true;
        drop(self.results.send(NewResults {
            list,
            results,
            are_copied,
        }));
    }
}

/// Checks that a file is complete. The number of lines of a batch is checked when it is added.
fn check_length(head: &Head, path: &Path) -> io::Result<()> {
    match head.kind {
        Kind::File { bytes, .. } if std::fs::metadata(path)?.len() != bytes => {
            Err(io::ErrorKind::UnexpectedEof.into())
        }
        _ => Ok(()),
    }
}
