//! Writes the record of one request while it is on its way.

use crate::requests::copy;
use astromesh_core::api::{
    AttemptOutcome, CandidateStatus, ChoiceReason, RecordedChoice, Refusal, RequestAttempt,
    RequestOutcome, RequestRecord, RequestTokens, ServiceKind,
};
use astromesh_core::clock;
use hyper::StatusCode;
use maia::NodeId;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Clients choose ids, paths and names, so longer ones are cut.
const MAX_NAME_CHARS: usize = 200;

const MAX_ATTEMPTS: usize = 16;

/// How many attempts are explained to a client: they must fit into a header.
const MAX_EXPLAINED: usize = 3;

/// The record of one request. Clones share it, and the request has one as an extension.
#[derive(Clone, Debug)]
pub struct Recorder(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    /// Without its attempts, its node, and the times that still grow.
    request: RequestRecord,
    attempts: Vec<Attempt>,
    arrival: Instant,
    waiting_since: Option<Instant>,
    /// The time of the waits on this node that have ended, and the time in all queues that responses have reported.
    waited: Duration,
    reported_wait: Duration,
    /// How many tokens the client had at the last mid-stream failover.
    after_tokens: Option<u64>,
}

#[derive(Debug)]
struct Attempt {
    /// The attempts at several servers of one node share it.
    number: u32,
    node: NodeId,
    recorded: RequestAttempt,
    /// What its client is told, if it has asked for that. It may quote an error, and so is never listed.
    explained: Option<Box<ChoiceReason>>,
}

/// The choice of a node for an attempt.
#[derive(Debug)]
pub struct AttemptChoice {
    /// What operators see.
    pub recorded: RecordedChoice,
    /// What a client sees that has asked for an explanation: a reason that does not depend on caches, and the candidates.
    pub for_client: Option<(&'static str, Vec<CandidateStatus>)>,
}

/// The record of the attempt at one node.
#[derive(Debug)]
pub struct AttemptRecorder {
    recorder: Recorder,
    number: u32,
}

/// The request counts as waiting until this is dropped.
#[derive(Debug)]
pub struct WaitGuard(Recorder);

impl Recorder {
    /// Begins the record of a request with this id and path.
    pub fn new(id: &str, path: &str, arrival: Instant) -> Self {
        let request = RequestRecord {
            id: cut(id),
            path: cut(path),
            at: clock::unix_time().as_secs_f64(),
            ..RequestRecord::default()
        };
        Self(Arc::new(Mutex::new(State {
            request,
            attempts: Vec::new(),
            arrival,
            waiting_since: None,
            waited: Duration::ZERO,
            reported_wait: Duration::ZERO,
            after_tokens: None,
        })))
    }

    /// Names its client, unless it has a name already.
    pub fn set_client(&self, client: &str) {
        let request = &mut self.0.lock().request;
        if request.client.is_empty() {
            request.client = cut(client);
        }
    }

    /// Names the agent or the model that it is for.
    pub fn set_target(&self, kind: ServiceKind, name: &str) {
        let request = &mut self.0.lock().request;
        (request.kind, request.name) = (Some(kind), cut(name));
    }

    /// Sets the length of its prompt, to which the costs of its choices refer.
    pub fn set_prompt_bytes(&self, bytes: usize) {
        self.0
            .lock()
            .request
            .prompt_bytes
            .get_or_insert(bytes as u64);
    }

    /// It waits for a slot.
    pub fn wait(&self) -> WaitGuard {
        self.0.lock().waiting_since = Some(Instant::now());
        WaitGuard(self.clone())
    }

    /// Adds the time in the queues of all nodes that a response reports.
    pub fn add_reported_wait(&self, queued: Duration) {
        let mut state = self.0.lock();
        state.reported_wait = state.reported_wait.saturating_add(queued);
    }

    /// Its answer has broken off after so many tokens, so the next attempts are mid-stream failovers. `outcome` ends the last one.
    pub fn begin_failover(&self, tokens: usize, outcome: &AttemptOutcome) {
        let mut state = self.0.lock();
        state.after_tokens = Some(tokens as u64);
        if let Some(last) = state.attempts.last_mut() {
            last.recorded.outcome.get_or_insert_with(|| outcome.clone());
        }
    }

    /// An attempt at this node begins.
    pub fn begin_attempt(&self, node: &NodeId, name: &str, choice: Option<AttemptChoice>) {
        let (node_choice, for_client) = choice
            .map(|choice| (choice.recorded, choice.for_client))
            .unzip();
        let explained = for_client.flatten().map(|(reason, candidates)| {
            Box::new(ChoiceReason {
                node: name.to_owned(),
                reason: reason.to_owned(),
                candidates,
                outcome: None,
                detail: None,
            })
        });
        let recorded = RequestAttempt {
            node: cut(name),
            node_choice,
            ..RequestAttempt::default()
        };
        let mut state = self.0.lock();
        let number = state.attempts.last().map_or(0, |last| last.number + 1);
        state.push(Attempt {
            number,
            node: node.clone(),
            recorded,
            explained,
        });
    }

    /// The present attempt goes to this model server of this node. If it has had another one, a further attempt begins.
    pub fn begin_server(&self, server: &str, choice: Option<RecordedChoice>) {
        let mut state = self.0.lock();
        let Some(last) = state.attempts.last_mut() else {
            return;
        };
        if last.recorded.server.is_none() {
            (last.recorded.server, last.recorded.server_choice) = (Some(cut(server)), choice);
            return;
        }
        let recorded = RequestAttempt {
            node: last.recorded.node.clone(),
            server: Some(cut(server)),
            server_choice: choice,
            ..RequestAttempt::default()
        };
        // The client is told how the attempt at the whole node ends.
        let next = Attempt {
            number: last.number,
            node: last.node.clone(),
            recorded,
            explained: last.explained.take(),
        };
        state.push(next);
    }

    /// The model server of the present attempt has not answered. A further server, or the end of the whole attempt, follows.
    pub fn end_server(&self, outcome: &AttemptOutcome) {
        if let Some(last) = self.0.lock().attempts.last_mut() {
            last.recorded.outcome = Some(outcome.clone());
        }
    }

    /// The last attempt at a node, for those who learn how it ends.
    pub fn attempt_at(&self, node: &NodeId) -> Option<AttemptRecorder> {
        let number = self
            .0
            .lock()
            .attempts
            .iter()
            .rfind(|attempt| attempt.node == *node)?
            .number;
        Some(AttemptRecorder {
            recorder: self.clone(),
            number,
        })
    }

    /// Takes the explanation for the client out of the record.
    pub fn take_explanation(&self) -> Vec<ChoiceReason> {
        let mut state = self.0.lock();
        let explained: Vec<_> = state
            .attempts
            .iter_mut()
            .filter_map(|attempt| attempt.explained.take())
            .collect();
        explained
            .into_iter()
            .take(MAX_EXPLAINED)
            .map(|choice| *choice)
            .collect()
    }

    /// Its client gets this status.
    pub fn set_status(&self, status: StatusCode) {
        self.0.lock().request.status = Some(status.as_u16());
    }

    /// The node denies its client access, and so ends the request.
    pub fn refuse(&self, refusal: Refusal) {
        self.0.lock().request.refusal = Some(refusal);
    }

    /// Whether [`Recorder::refuse`] was called.
    pub fn is_refused(&self) -> bool {
        self.0.lock().request.refusal.is_some()
    }

    /// Its stream has its first output now.
    pub fn set_first_token(&self) {
        let mut state = self.0.lock();
        state.request.first_token_ms = Some(millis(state.arrival.elapsed()));
    }

    /// Sets what a model server has reported. The server of the rest of an answer counts its beginning as a part of the prompt.
    pub(crate) fn set_tokens(&self, mut tokens: RequestTokens) {
        let mut state = self.0.lock();
        if let Some(before) = state.after_tokens {
            // The broken answer ends late, with an estimate of its own tokens.
            let Some(prompt) = tokens.prompt else {
                return;
            };
            tokens.prompt = Some(prompt.saturating_sub(before));
            tokens.cached = tokens.cached.min(tokens.prompt);
            tokens.answer = tokens.answer.map(|answer| answer.saturating_add(before));
        }
        state.request.tokens = tokens;
    }

    pub(super) fn tokens(&self) -> RequestTokens {
        self.0.lock().request.tokens
    }

    /// It has ended.
    pub fn end(&self, outcome: RequestOutcome) {
        let mut state = self.0.lock();
        state.request.total_ms = millis(state.arrival.elapsed());
        state.request.outcome = outcome;
        for attempt in &mut state.attempts {
            attempt.explained = None;
        }
    }

    /// The record as of now, without the name of this node.
    pub(super) fn record(&self) -> RequestRecord {
        let mut request = RequestRecord::default();
        self.copy_to(&mut request);
        request
    }

    /// The same in the memory of another `request`.
    pub(super) fn copy_to(&self, request: &mut RequestRecord) {
        let state = self.0.lock();
        let attempts = state.attempts.iter().map(|attempt| &attempt.recorded);
        copy::record(request, &state.request, attempts);
        let waiting = state.waiting_since.map(|since| since.elapsed());
        request.queue_ms =
            millis((state.waited + waiting.unwrap_or_default()).max(state.reported_wait));
        if request.outcome.is_open() {
            request.total_ms = millis(state.arrival.elapsed());
            if waiting.is_some() {
                request.outcome = RequestOutcome::Waiting;
            }
        }
    }

    /// Asks about the fields that do not change any more after the end.
    pub(super) fn is(&self, question: impl FnOnce(&RequestRecord) -> bool) -> bool {
        question(&self.0.lock().request)
    }
}

impl State {
    fn push(&mut self, mut attempt: Attempt) {
        attempt.recorded.start_ms = millis(self.arrival.elapsed());
        attempt.recorded.after_tokens = self.after_tokens;
        self.attempts.truncate(MAX_ATTEMPTS - 1);
        // Most requests have one attempt.
        self.attempts.reserve_exact(1);
        self.attempts.push(attempt);
    }

    fn last_with(&mut self, number: u32) -> Option<&mut Attempt> {
        self.attempts
            .iter_mut()
            .rfind(|attempt| attempt.number == number)
    }
}

impl AttemptRecorder {
    /// Names the model server that the response of the node comes from.
    pub fn set_server(&self, server: &str) {
        if let Some(attempt) = self.recorder.0.lock().last_with(self.number) {
            attempt.recorded.server.get_or_insert_with(|| cut(server));
        }
    }

    /// Ends the attempt. `detail` says the outcome in words, for a client that wants an explanation.
    pub fn end(&self, outcome: &AttemptOutcome, detail: impl FnOnce() -> String) {
        if let Some(attempt) = self.recorder.0.lock().last_with(self.number) {
            attempt
                .recorded
                .outcome
                .get_or_insert_with(|| outcome.clone());
            if let Some(explained) = &mut attempt.explained {
                (explained.outcome, explained.detail) = (Some(outcome.clone()), Some(detail()));
            }
        }
    }
}

impl Drop for WaitGuard {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        if let Some(since) = state.waiting_since.take() {
            state.waited += since.elapsed();
        }
    }
}

fn cut(text: &str) -> String {
    // Almost all names are short, and need no counting.
    if text.len() <= MAX_NAME_CHARS {
        return text.to_owned();
    }
    match text.char_indices().nth(MAX_NAME_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}
