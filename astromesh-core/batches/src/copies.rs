//! Copies lists and results from other machines, and gives them to others.

use crate::Batches;
use crate::admission::append;
use crate::head::{Head, Kind, PublicId};
use crate::nodes::{ListSummary, NodeCall};
use crate::result_log::{StoredResult, read_result};
use crate::stream::{body_of_file, body_of_texts};
use astromesh_core::http::response::{Response, error_response, json};
use astromesh_core::http::{Body, read_bounded};
use http_body_util::BodyExt;
use hyper::StatusCode;
use hyper::body::{Body as _, Bytes};
use hyper::header::CONTENT_LENGTH;
use maia::jobs::{Input, KeeperId, ListId, Terms};
use maia::store::{StagedFile, blocking};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The longest head of a list.
const MAX_HEAD_BYTES: usize = 1_024 * 1_024;

/// The most bytes of results in one copy. Further results follow in the next one.
const MAX_COPY_BYTES: usize = 32 * 1_024 * 1_024;

/// How long a copy may pause.
const PAUSE: Duration = Duration::from_secs(10);

/// A copy that is ahead of the limit on the bandwidth by less than this goes on. Timers are not more exact.
const MIN_PAUSE: Duration = Duration::from_millis(10);

/// The most disk space that a replica which moves here must leave free for the results of running batches. Otherwise it is a tenth of the limit.
const MAX_HEADROOM_BYTES: u64 = 32 * 1_024 * 1_024;

impl Batches {
    /// Answers another node.
    pub async fn answer_node(self: &Arc<Self>, body: Bytes) -> Response {
        if let Err((status, reason)) = self.check_open() {
            return error_response(status, reason);
        }
        match serde_json::from_slice(&body) {
            Ok(call) => match self.answer_call(call).await {
                Ok(response) => response,
                Err(error) if error.kind() == ErrorKind::NotConnected => error_response(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "the list is not here, and nodes that may have it do not answer",
                ),
                Err(_) => error_response(StatusCode::NOT_FOUND, "the list is not here"),
            },
            Err(error) => error_response(StatusCode::BAD_REQUEST, error.to_string()),
        }
    }

    async fn answer_call(self: &Arc<Self>, call: NodeCall) -> io::Result<Response> {
        let ok = |body: Body| Response::new(body);
        Ok(match call {
            NodeCall::Tell { from, message } => {
                self.store.tell(Input::Receive { from, message });
                json(StatusCode::OK, &())
            }
            NodeCall::Head { list } => {
                let lack = || self.store.lack_of_object(&self.conditions());
                let head = self.head(list).ok_or_else(lack)?;
                json(StatusCode::OK, &*head)
            }
            NodeCall::Lines { list } => {
                let file = self.folder.open_lines(list)?;
                let bytes = file.metadata()?.len();
                let mut response = ok(body_of_file(file));
                response.headers_mut().insert(CONTENT_LENGTH, bytes.into());
                response
            }
            NodeCall::Results { list, lines } => {
                let (places, mut file) = {
                    let catalog = self.catalog.lock();
                    let index = &catalog.get(list).ok_or(ErrorKind::NotFound)?.index;
                    (
                        index.places(lines.into_iter()),
                        self.folder.open_results(list)?,
                    )
                };
                ok(body_of_texts(places.into_iter().map(move |place| {
                    let mut line = Vec::new();
                    read_result(&mut file, place)?.write(&mut line)?;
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

    /// Copies a list from another machine.
    ///
    /// # Errors
    /// [`ErrorKind::NotConnected`] if that machine or the network is at fault.
    pub(crate) async fn copy_list(
        self: &Arc<Self>,
        id: ListId,
        terms: &Terms,
        from: KeeperId,
    ) -> io::Result<()> {
        let no_room = |(_, reason)| io::Error::new(ErrorKind::QuotaExceeded, reason);
        let mut reservation = self.reserve(0).map_err(no_room)?;
        let answer = self.nodes.call(from, &NodeCall::Head { list: id }).await;
        let answer = answer.ok_or(ErrorKind::NotConnected)?;
        let head = read_bounded(answer.into_body(), MAX_HEAD_BYTES).await.ok();
        let head = head.and_then(|head| serde_json::from_slice::<Head>(&head).ok());
        let head = head.filter(|head| head.terms == *terms);
        let head = Head {
            is_local: false,
            ..head.ok_or(ErrorKind::NotConnected)?
        };
        let lines = match self.link_to_input_file(&head).await {
            Some(lines) => lines,
            None => {
                let answer = self.nodes.call(from, &NodeCall::Lines { list: id }).await;
                let answer = answer.ok_or(ErrorKind::NotConnected)?;
                let limit = self.disk_limit();
                let is_moved = !terms.keepers.contains(&self.me());
                let headroom = (limit / 10).min(MAX_HEADROOM_BYTES) * u64::from(is_moved);
                let bytes = answer.body().size_hint().lower().min(limit) + headroom;
                reservation.release();
                reservation = self.reserve(bytes).map_err(no_room)?;
                self.download(id, answer.into_body()).await?
            }
        };
        let added = self.add_list(id, head, lines, Input::List).await;
        drop(reservation);
        added.map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => ErrorKind::NotConnected.into(),
            _ => error,
        })
    }

    /// Writes a body into a file.
    async fn download(self: &Arc<Self>, id: ListId, mut body: Body) -> io::Result<StagedFile> {
        let mut file = self.stage().await?;
        while let Some(data) = self.next_part(id, &mut body).await? {
            file = append(file, data).await?;
        }
        Ok(file)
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
        let frame = timeout(PAUSE, body.frame()).await;
        let Some(frame) = frame.map_err(|_| ErrorKind::NotConnected)? else {
            return Ok(None);
        };
        let data = frame.map_err(|_| ErrorKind::NotConnected)?.into_data();
        let data = data.unwrap_or_default();
        let pause = self.store.jobs().pace(self.store.now(), id, data.len());
        if pause > MIN_PAUSE {
            sleep(pause).await;
        }
        Ok(Some(data))
    }

    /// Links the lines of a batch to those of its input file, if this machine has the file.
    async fn link_to_input_file(self: &Arc<Self>, head: &Head) -> Option<StagedFile> {
        let Kind::Batch { input_file, .. } = &head.kind else {
            return None;
        };
        let PublicId::File(file) = PublicId::parse(input_file)? else {
            return None;
        };
        let own = Arc::clone(self);
        blocking(move || own.folder.stage_lines_of(file)).await.ok()
    }

    /// Fetches results from another machine.
    pub(crate) async fn fetch_results(
        &self,
        list: ListId,
        lines: Vec<u32>,
        from: KeeperId,
    ) -> Vec<StoredResult> {
        if self.is_over_disk_limit() {
            return Vec::new();
        }
        let call = NodeCall::Results { list, lines };
        match self.nodes.call(from, &call).await {
            Some(answer) => self.read_results(list, answer.into_body()).await,
            None => Vec::new(),
        }
    }
}
