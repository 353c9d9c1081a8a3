//! The progress of the requests that a model server has now.

use crate::request::{ModelRequest, Wanted};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A stream with so many parts has tokens. The HTTP front of a server may send a few events without its engine.
const FLOWING_PARTS: u32 = 8;

/// The open requests of one server.
#[derive(Debug, Default)]
pub(super) struct OpenRequests(Mutex<Requests>);

#[derive(Debug, Default)]
struct Requests {
    /// Each has a lock of its own, because it changes with each token.
    open: BTreeMap<u64, Arc<Mutex<Progress>>>,
    next_id: u64,
    /// When the server last stopped being idle.
    busy_since: Option<Instant>,
    /// The last progress of the requests that have ended.
    last_progress: Option<Instant>,
}

/// The requests of a server in one moment.
#[derive(Debug)]
pub(super) struct Snapshot {
    /// The oldest comes first.
    pub(super) open: Vec<Progress>,
    pub(super) busy_since: Option<Instant>,
    /// When the last token or the end of an answer came.
    pub(super) last_progress: Option<Instant>,
}

/// How far one request has come.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    pub(super) wanted: Arc<Wanted>,
    pub(super) is_stream: bool,
    pub(super) body_bytes: usize,
    /// Whether it begins a conversation. The server has probably cached most of a later turn.
    pub(super) is_first_turn: bool,
    /// Whether the server may have to load the model for it.
    pub(super) may_load: bool,
    pub(super) sent: Instant,
    /// How many other requests the server had then.
    pub(super) ahead: usize,
    pub(super) parts: u32,
    /// When it began to flow, and when its last part came.
    flow: Option<(Instant, Instant)>,
    /// Whether this node waits for the server. Otherwise it waits for the client to read.
    pub(super) is_awaited: bool,
}

/// Reports the progress of a request, which counts as open until this is dropped.
#[derive(Debug)]
pub(crate) struct ProgressReporter {
    requests: Arc<OpenRequests>,
    id: u64,
    progress: Arc<Mutex<Progress>>,
}

impl OpenRequests {
    /// The server gets a request now.
    pub(super) fn begin(
        self: &Arc<Self>,
        request: &ModelRequest,
        wanted: &Arc<Wanted>,
        may_load: bool,
    ) -> ProgressReporter {
        let (now, mut requests) = (Instant::now(), self.0.lock());
        let progress = Arc::new(Mutex::new(Progress {
            wanted: Arc::clone(wanted),
            is_stream: request.is_stream,
            body_bytes: request.body.len(),
            is_first_turn: !request.conversation.has_answer(),
            may_load,
            sent: now,
            ahead: requests.open.len(),
            parts: 0,
            flow: None,
            is_awaited: true,
        }));
        if requests.open.is_empty() {
            requests.busy_since = Some(now);
        }
        let id = requests.next_id;
        requests.next_id += 1;
        requests.open.insert(id, Arc::clone(&progress));
        ProgressReporter {
            requests: Arc::clone(self),
            id,
            progress,
        }
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        let requests = self.0.lock();
        let open: Vec<_> = requests.open.values().map(|it| it.lock().clone()).collect();
        let last = open.iter().filter_map(Progress::last_token).max();
        Snapshot {
            open,
            busy_since: requests.busy_since,
            last_progress: last.max(requests.last_progress),
        }
    }
}

impl Progress {
    /// When the last token came. `None` if it is not certain that there was one.
    pub(super) fn last_token(&self) -> Option<Instant> {
        self.flow.map(|(_, last)| last)
    }

    /// How long the server took for the prompt, if its tokens follow each other after `gap`. `None` unless the stream has begun to flow
    /// after the time `since`.
    pub(super) fn prefill(&self, gap: Duration, since: Option<Instant>) -> Option<Duration> {
        let (first, _) = self.flow.filter(|(first, _)| Some(*first) > since)?;
        Some((first - self.sent).saturating_sub(gap * (FLOWING_PARTS - 1)))
    }

    /// The mean time between two parts, once there are enough.
    pub(super) fn gap(&self) -> Option<Duration> {
        let ((first, last), gaps) = (self.flow?, self.parts - FLOWING_PARTS);
        (gaps >= FLOWING_PARTS).then(|| (last - first) / gaps)
    }
}

impl ProgressReporter {
    /// A part of the answer has come.
    pub(crate) fn received(&self, part: &[u8]) {
        let mut progress = self.progress.lock();
        progress.is_awaited = false;
        // The HTTP front of a server sends comments to keep the connection open.
        let mut lines = part.split(|byte| *byte == b'\n');
        if lines.all(|line| line.starts_with(b":") || line.trim_ascii().is_empty()) {
            return;
        }
        progress.parts = progress.parts.saturating_add(1);
        if progress.parts >= FLOWING_PARTS {
            let now = Instant::now();
            let first = progress.flow.map_or(now, |(first, _)| first);
            progress.flow = Some((first, now));
        }
    }

    /// All that the server has sent was read.
    pub(crate) fn awaits(&self) {
        self.progress.lock().is_awaited = true;
    }

    /// The whole answer has come.
    pub(crate) fn finished(self) {
        self.requests.0.lock().last_progress = Some(Instant::now());
    }
}

impl Drop for ProgressReporter {
    fn drop(&mut self) {
        let last = self.progress.lock().last_token();
        let mut requests = self.requests.0.lock();
        requests.open.remove(&self.id);
        requests.last_progress = requests.last_progress.max(last);
    }
}
