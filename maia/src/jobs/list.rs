//! This machine's replica of one batch, with a log of its last changes.

use super::message::Replica;
use super::results::{ResultId, Results};
use super::state::{Crash, End, KeeperId, ListState, Refusal, Terms};
use crate::values::time::Instant;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// How many changes the log has. A machine that lags further behind gets the whole state.
const MAX_CHANGES: usize = 4_096;

/// A replica. Changes are numbered with the sequence number of the first message that can have them.
#[derive(Debug)]
pub(super) struct List {
    pub(super) state: ListState,
    /// How many lines have no result. None of a deleted list.
    pub(super) open: u32,
    /// Since when this machine has it.
    pub(super) since: Instant,
    /// The number of the next message at that time. 0 if an earlier process has stored it.
    pub(super) added_at: u64,
    /// Whether a client has sent it to this process.
    pub(super) is_submitted: bool,
    /// Why its client got no id.
    pub(super) refusal: Option<Refusal>,
    /// Whether clients may have read its results as final.
    pub(super) is_published: bool,
    /// Whether a request was stopped without a result after it had begun, here or on another machine.
    pub(super) was_interrupted: bool,
    /// Until when this machine starts none of its requests.
    pub(super) paused_until: Instant,
    /// The machines that should have a replica now, in their order.
    pub(super) replicas: Vec<KeeperId>,
    /// The requests that this machine runs, or is about to run.
    pub(super) claims: BTreeMap<u32, Claim>,
    /// How many claims were made since the last update.
    pub(super) unsent_claims: usize,
    /// The crashes of the requests without a result.
    pub(super) crashes: BTreeSet<Crash>,
    /// The time until the end date when this machine last became the runner: less than 2^24.
    pub(super) seconds_left: u32,
    /// The number of the last change.
    pub(super) changed: u64,
    /// The requests that have got a result or a claim, each with the number of the change.
    log: VecDeque<(u64, u32)>,
    /// The log has all changes with a greater number.
    log_start: u64,
}

/// A request that other machines leave to this one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    pub(super) since: Instant,
    /// The number of the change.
    pub(super) sequence: u64,
    pub(super) is_started: bool,
    /// Whether all attempts so far have run nothing, and it waits for the next one.
    pub(super) is_waiting: bool,
}

impl List {
    pub(super) fn new(terms: Terms, replicas: Vec<KeeperId>, now: Instant, sequence: u64) -> Self {
        Self {
            open: terms.lines,
            state: ListState {
                terms,
                end: None,
                results: Results::default(),
            },
            since: now,
            added_at: sequence,
            is_submitted: false,
            refusal: None,
            is_published: false,
            was_interrupted: false,
            paused_until: Instant::START,
            replicas,
            claims: BTreeMap::new(),
            unsent_claims: 0,
            crashes: BTreeSet::new(),
            seconds_left: 0,
            changed: sequence,
            log: VecDeque::new(),
            log_start: sequence,
        }
    }

    pub(super) fn restored(
        mut state: ListState,
        replicas: Vec<KeeperId>,
        now: Instant,
        may_have_begun: bool,
    ) -> Self {
        let (good, failed) = state.results.count(state.terms.lines);
        let mut open = state.terms.lines - good - failed;
        if state.end == Some(End::Deleted) {
            (open, state.results) = (0, Results::default());
        }
        let empty = Self::new(state.terms.clone(), replicas, now, 1);
        Self {
            state,
            open,
            added_at: 0,
            is_published: open == 0,
            was_interrupted: may_have_begun && open > 0,
            ..empty
        }
    }

    /// Whether an earlier process has stored it.
    pub(super) fn is_restored(&self) -> bool {
        self.added_at == 0
    }

    /// Whether lines are to be run.
    pub(super) fn is_open(&self) -> bool {
        self.open > 0 && self.state.end.is_none()
    }

    /// Whether this request is to be run.
    pub(super) fn needs_result(&self, line: u32) -> bool {
        self.is_open() && line < self.state.terms.lines && self.state.results.get(line).is_none()
    }

    /// The requests that run now.
    pub(super) fn running(&self) -> impl Iterator<Item = u32> {
        let started = self.claims.iter().filter(|(_, claim)| claim.is_started);
        started.map(|(line, _)| *line)
    }

    pub(super) fn add_results(&mut self, results: &[(u32, ResultId)], sequence: u64) {
        if self.state.end == Some(End::Deleted) {
            return;
        }
        let lines = self.state.terms.lines;
        for &(line, result) in results.iter().filter(|(line, _)| *line < lines) {
            self.open -= u32::from(self.state.results.get(line).is_none());
            self.claims.remove(&line);
            if self.state.results.add(line, result) {
                self.log_change(line, sequence);
            }
        }
        let results = &self.state.results;
        self.crashes
            .retain(|crash| results.get(crash.line).is_none());
    }

    pub(super) fn claim(&mut self, line: u32, now: Instant, sequence: u64) {
        let claim = Claim {
            since: now,
            sequence,
            is_started: false,
            is_waiting: false,
        };
        self.claims.insert(line, claim);
        self.unsent_claims += 1;
        self.log_change(line, sequence);
    }

    /// Whether the new claims are too many to wait for the next round. A third of the places only keeps the queues of the servers filled.
    pub(super) fn has_urgent_claims(&self) -> bool {
        3 * self.unsent_claims >= self.claims.len()
    }

    fn log_change(&mut self, line: u32, sequence: u64) {
        self.log.push_back((sequence, line));
        if self.log.len() > MAX_CHANGES {
            self.log_start = self.log.pop_front().map_or(sequence, |(first, _)| first);
        }
    }

    /// Has all machines get the whole state, after one of the rare changes that the log cannot express.
    pub(super) fn forget_changes(&mut self, sequence: u64) {
        self.log.clear();
        self.log_start = sequence;
    }

    /// Describes the replica to a machine that knows it as of the message `acknowledged`.
    pub(super) fn describe(&self, acknowledged: u64) -> Replica {
        if acknowledged < self.log_start {
            return Replica::Whole {
                state: self.state.clone(),
                claims: self.claims.keys().copied().collect(),
                crashes: self.crashes.clone(),
                was_interrupted: self.was_interrupted && self.is_open(),
            };
        }
        let new = self.log.iter().rev();
        let new = new.take_while(|(sequence, _)| *sequence > acknowledged);
        let lines: BTreeSet<u32> = new.map(|(_, line)| *line).collect();
        let (mut results, mut claims) = (BTreeMap::<ResultId, Vec<u32>>::new(), Vec::new());
        for line in lines {
            match self.state.results.get(line) {
                Some(result) => results.entry(result).or_default().push(line),
                None => claims.push(line),
            }
        }
        Replica::Changes {
            since: acknowledged,
            results: results.into_iter().collect(),
            claims,
        }
    }
}
