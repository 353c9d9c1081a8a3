//! The progress of the requests that a model server has now, and how many of its streams have flowed at once.

use crate::formats::names;
use crate::formats::request::{ModelRequest, Wanted};
use crate::server::slots::buffered::BufferedAnswers;
use crate::server::slots::stream_counts::StreamCounts;
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A stream with so many parts has tokens. The HTTP front of a server may send a few events without its engine.
const FLOWING_PARTS: u32 = 8;

/// A picture or a sound counts as a prompt of at least so many tokens. The body may have only its URL.
const MEDIA_TOKENS: usize = 2_048;

/// So many letters and spaces are one token.
const LETTERS_PER_TOKEN: usize = 4;

/// The tokens of a longer body are estimated from so many of its bytes.
const SAMPLE_BYTES: usize = 1_024;

/// A client that leaves a flowing stream after this silence may have met a hang.
const NOTABLE_SILENCE: Duration = Duration::from_secs(5);

/// How long a server may need to notice that a client has left. llama.cpp looks once a second.
const NOTICING: Duration = Duration::from_secs(2);

/// How many abandoned requests are remembered, and for how long at most.
const MAX_ABANDONED: usize = 64;
const ABANDONED_TTL: Duration = Duration::from_secs(10 * 60);

/// How long a count of streams holds without being reached again. The server may have been restarted with other settings.
const COUNT_TTL: Duration = Duration::from_secs(60 * 60);

/// For how many models streams are counted. Some servers take any name.
const MAX_COUNTS: usize = 256;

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
    /// The requests whose clients have left while the server was silent about them, each with that time. A server finishes the step of a
    /// prompt that it has begun, so they count until it makes progress again.
    abandoned: Vec<(Instant, Progress)>,
    /// For the key of each model, the most streams that have flowed at once, and when they last did.
    most_streams: BTreeMap<String, (usize, Instant)>,
    buffered: BTreeMap<String, BufferedAnswers>,
}

/// The requests of a server in one moment.
#[derive(Debug)]
pub(super) struct Snapshot {
    /// The oldest comes first.
    pub(super) open: Vec<Progress>,
    pub(super) abandoned: Vec<Progress>,
    pub(super) busy_since: Option<Instant>,
    /// When the last token or the end of an answer came.
    pub(super) last_progress: Option<Instant>,
}

/// How far one request has come.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    pub(crate) wanted: Arc<Wanted>,
    /// Those of [`ModelRequest`].
    pub(crate) runner_fields: Option<Arc<Value>>,
    pub(super) is_stream: bool,
    /// An estimate that is rather too high.
    pub(super) prompt_tokens: usize,
    /// Whether it begins a conversation. The server has probably cached most of a later turn.
    pub(super) is_first_turn: bool,
    /// Whether the server may have to load the model for it.
    pub(super) may_load: bool,
    pub(super) sent: Instant,
    /// How many other requests the server had then.
    pub(super) ahead: usize,
    pub(super) parts: u32,
    first_part: Option<Instant>,
    /// When it began to flow, and when its last part came.
    flow: Option<(Instant, Instant)>,
    /// Whether this node waits for the server. Otherwise it waits for the client to read.
    pub(super) is_awaited: bool,
    /// How long the server had been silent about it when its client left.
    pub(super) left_after: Duration,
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
            runner_fields: request.runner_fields.clone(),
            prompt_tokens: estimate_tokens(&request.body)
                + if wanted.has_media() { MEDIA_TOKENS } else { 0 },
            is_first_turn: !request.conversation.has_answer(),
            may_load,
            sent: now,
            ahead: requests.open.len(),
            parts: 0,
            first_part: None,
            flow: None,
            is_awaited: true,
            left_after: Duration::ZERO,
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
        let mut requests = self.0.lock();
        let open: Vec<_> = requests.open.values().map(|it| it.lock().clone()).collect();
        let last = open.iter().filter_map(Progress::last_token).max();
        let last_progress = last.max(requests.last_progress);
        requests.abandoned.retain(|(left, _)| {
            last_progress < Some(*left + NOTICING) && left.elapsed() < ABANDONED_TTL
        });
        Snapshot {
            open,
            abandoned: requests
                .abandoned
                .iter()
                .map(|(_, it)| it.clone())
                .collect(),
            busy_since: requests.busy_since,
            last_progress,
        }
    }

    pub(super) fn stream_counts(&self) -> StreamCounts {
        let (requests, mut counts) = (self.0.lock(), StreamCounts::default());
        for (model, (most, _)) in &requests.most_streams {
            counts.most.insert(model.clone(), *most);
        }
        for (model, answers) in &requests.buffered {
            if answers.may_run_several() {
                counts.may_buffer_several.insert(model.clone());
            }
        }
        for progress in requests.open.values() {
            let progress = progress.lock();
            if progress.flow.is_some() {
                *counts
                    .begun
                    .entry(names::key(&progress.wanted.model))
                    .or_default() += 1;
            }
        }
        counts
    }

    /// The server has answered a probe that was `sent` at this time, so it has finished the earlier requests of clients that have left.
    pub(super) fn forget_abandoned(&self, sent: Instant) {
        self.0.lock().abandoned.retain(|(left, _)| *left >= sent);
    }

    /// The server was away, and may have other settings now.
    pub(super) fn forget(&self) {
        let mut requests = self.0.lock();
        requests.abandoned.clear();
        requests.most_streams.clear();
        requests.buffered.clear();
    }

    /// Compares the end of an answer with the other requests for the same runner.
    fn record_order(&self, ended: &Progress) {
        let is_buffered = ended.is_stream && ended.wanted.has_tools() && ended.flow.is_none();
        let mut requests = self.0.lock();
        let key = names::key(&ended.wanted.model);
        if !(requests.buffered.contains_key(&key)
            || is_buffered && requests.buffered.len() < MAX_COUNTS)
        {
            return;
        }
        let oldest_open = requests.open.values().find_map(|other| {
            let other = other.lock();
            let is_beside = other.is_awaited
                && !other.may_load
                && other.runner_fields == ended.runner_fields
                && names::is_same(&other.wanted.model, &ended.wanted.model);
            is_beside.then_some(other.sent)
        });
        requests
            .buffered
            .entry(key)
            .or_default()
            .ended(ended.sent, oldest_open, is_buffered);
    }

    /// Counts the streams that flow together with the one with this id: they have had a token since its `first_part`.
    fn count_streams(&self, id: u64, model: &str, first_part: Option<Instant>) {
        let (mut requests, key) = (self.0.lock(), names::key(model));
        let known = requests
            .most_streams
            .get(&key)
            .filter(|(_, at)| at.elapsed() < COUNT_TTL);
        let most = known.map_or(0, |(most, _)| *most);
        if requests.open.len() < most {
            return;
        }
        let mut count = 1;
        for (_, other) in requests.open.iter().filter(|(other, _)| **other != id) {
            let other = other.lock();
            // The server may have finished an answer long ago that its client still reads.
            let flows = other.is_awaited && other.last_token() > first_part;
            count += usize::from(flows && names::is_same(&other.wanted.model, model));
        }
        let has_room = requests.most_streams.len() < MAX_COUNTS;
        if count >= most && (has_room || requests.most_streams.contains_key(&key)) {
            requests.most_streams.insert(key, (count, Instant::now()));
        }
    }
}

/// About how many tokens a body has. Words have few, but each digit or sign may be one, and so may each byte of another script.
fn estimate_tokens(body: &[u8]) -> usize {
    let is_letter = |byte: &&u8| byte.is_ascii_alphabetic() || **byte == b' ';
    let letters = match body.len() / SAMPLE_BYTES + 1 {
        // Without steps, the compiler counts many bytes at once.
        1 => body.iter().filter(is_letter).count(),
        step => step * body.iter().step_by(step).filter(is_letter).count(),
    };
    body.len().saturating_sub(letters) + letters / LETTERS_PER_TOKEN
}

impl Progress {
    /// Whether the server may work at it for any time without sending anything. Ollama sends a tool call in one piece.
    pub(super) fn may_run_silently(&self) -> bool {
        !self.is_stream || self.wanted.has_tools()
    }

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
    pub(crate) fn received(&self, is_output: bool) {
        let mut progress = self.progress.lock();
        progress.is_awaited = false;
        if !is_output {
            return;
        }
        let now = Instant::now();
        progress.parts = progress.parts.saturating_add(1);
        progress.first_part.get_or_insert(now);
        if progress.parts >= FLOWING_PARTS {
            let first = progress.flow.map_or(now, |(first, _)| first);
            progress.flow = Some((first, now));
        }
        if progress.parts == FLOWING_PARTS {
            drop(progress);
            self.count_streams();
        }
    }

    fn count_streams(&self) {
        let progress = self.progress.lock().clone();
        // Ollama answers a request without a prompt in one part, and needs no slot for that.
        if progress.is_stream && progress.parts > 1 {
            self.requests
                .count_streams(self.id, &progress.wanted.model, progress.first_part);
        }
    }

    /// All that the server has sent was read.
    pub(crate) fn awaits(&self) {
        self.progress.lock().is_awaited = true;
    }

    /// The whole answer has come.
    pub(crate) fn finished(self) {
        let progress = self.progress.lock().clone();
        if progress.flow.is_none() {
            self.count_streams();
        }
        // Other answers may have needed no slot.
        if progress.wanted.api.text().is_some()
            && (progress.wanted.has_tools() || progress.flow.is_some())
        {
            self.requests.record_order(&progress);
        }
        self.requests.0.lock().last_progress = Some(Instant::now());
    }

    /// Nobody waits for the rest of the answer. The server notices that at its next token at the latest.
    pub(crate) fn abandoned(self) {
        let mut progress = self.progress.lock().clone();
        if progress.is_awaited {
            progress.left_after = progress.last_token().unwrap_or(progress.sent).elapsed();
        }
        if progress.flow.is_some()
            && !progress.may_run_silently()
            && progress.left_after < NOTABLE_SILENCE
        {
            return;
        }
        let abandoned = &mut self.requests.0.lock().abandoned;
        if abandoned.len() < MAX_ABANDONED {
            abandoned.push((Instant::now(), progress));
        }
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
