//! How the requests to one replica have ended: an agent of this node, or a model on one of its servers.
//!
//! The node of a replica sees the requests of all gateways, so it alone judges the replica, and the others read its [`ReplicaReport`].
//! The state is for people and for `mesh status --check`. It has no effect on routing, which each gateway decides by its own requests.

pub(crate) mod recent_traffic;

use astromesh_core::api::{ReplicaError, ReplicaReport, ReplicaState};
use astromesh_core::clock;
use astromesh_core::http::response::Response;
use astromesh_core::text::excerpt;
use parking_lot::Mutex;
use recent_traffic::RecentTraffic;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// After so many failures in a row a replica is failing. A single one may be the fault of its request.
const FAILURES_IN_A_ROW: u32 = 3;

/// A replica is degraded if it begins to fail so often within [`EXPIRY`], and one request in [`DEGRADED_SHARE`] fails. One outage that
/// has ended does not count, so a repaired replica is healthy with its first success.
const RELAPSES: usize = 3;
const DEGRADED_SHARE: u64 = 10;

/// How long a failure says something about the present.
const EXPIRY: Duration = Duration::from_secs(60);

/// The shortest time between two changes of the reason. Each makes all nodes request the list of this one.
const REASON_INTERVAL: Duration = Duration::from_secs(30);

/// How many different errors are kept, and for how long.
const MAX_ERRORS: usize = 5;
const ERRORS_KEPT: Duration = Duration::from_secs(60 * 60);

/// The requests of one replica.
#[derive(Debug, Default)]
pub struct ReplicaLog(Mutex<Record>);

/// A request that a replica is running. If it is dropped without an [end](Self::end), its client has left, and it is not counted.
#[derive(Debug)]
pub struct ReplicaRun {
    log: Arc<ReplicaLog>,
    start: Instant,
}

/// How a request to a replica has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunEnding {
    /// The replica has answered it to the end.
    Succeeded,
    /// The replica has refused it. That says nothing about the replica.
    Refused,
    /// The replica has failed with this error.
    Failed(String),
    /// The same for a retry of a request that may itself be the reason. That says nothing new about the state.
    FailedAgain(String),
    /// Its server could not be reached. That is an error, but the health check decides the state, because it also notices the recovery.
    NotSent(String),
}

#[derive(Debug, Default)]
struct Record {
    /// The state after the last request.
    state: ReplicaState,
    /// The error because of which it is not healthy, and since when that is the reason. It stays for a while after a recovery: by it, other nodes tell
    /// that from a replica that was replaced.
    reason: Option<(String, Instant)>,
    failures_in_a_row: u32,
    /// When a request last showed that it is failing or degraded.
    last_evidence: Option<Instant>,
    /// When the last series of failures began, the latest last.
    relapses: VecDeque<Instant>,
    /// The latest first.
    errors: VecDeque<(Instant, ReplicaError)>,
    running: u32,
    total_requests: u64,
    total_errors: u64,
    traffic: RecentTraffic,
}

impl ReplicaLog {
    /// The replica begins a request.
    pub fn begin(self: &Arc<Self>) -> ReplicaRun {
        self.0.lock().running += 1;
        ReplicaRun {
            log: Arc::clone(self),
            start: Instant::now(),
        }
    }

    /// Counts the tokens of a prompt, and how many of them the server had in its cache.
    pub(crate) fn add_prompt(&self, tokens: u64, cached_tokens: u64) {
        self.0.lock().traffic.add_prompt(tokens, cached_tokens);
    }

    /// Counts a stream whose first output took so long, and whose `tokens` then took the time `writing`.
    pub(crate) fn add_stream(&self, first_token: Duration, tokens: u64, writing: Duration) {
        self.0
            .lock()
            .traffic
            .add_stream(first_token, tokens, writing);
    }

    /// Returns the state and the traffic. `None` before the first request.
    pub fn report(&self) -> Option<ReplicaReport> {
        let mut record = self.0.lock();
        if record.total_requests == 0 && record.running == 0 {
            return None;
        }
        record.expire();
        let errors = record.errors.iter().map(|(_, error)| error.clone());
        Some(ReplicaReport {
            state: record.state,
            reason: record.reason.as_ref().map(|(reason, _)| reason.clone()),
            running: record.running,
            total_requests: record.total_requests,
            total_errors: record.total_errors,
            traffic: record.traffic.read(),
            last_errors: errors.collect(),
        })
    }
}

impl ReplicaRun {
    /// Puts this into a response whose outcome depends on its body. The router [takes](Self::take) it, and ends it with the attempt.
    pub fn attach(self, mut response: Response) -> Response {
        response.extensions_mut().insert(Arc::new(self));
        response
    }

    /// Takes the run that was attached to a response.
    pub fn take(response: &mut Response) -> Option<Self> {
        Arc::into_inner(response.extensions_mut().remove::<Arc<Self>>()?)
    }

    /// Returns the log of the run that is attached to a response.
    pub(crate) fn log_of(response: &Response) -> Option<Arc<ReplicaLog>> {
        Some(Arc::clone(&response.extensions().get::<Arc<Self>>()?.log))
    }

    /// Counts the request.
    pub fn end(self, ending: RunEnding) {
        let mut record = self.log.0.lock();
        record.expire();
        record.total_requests += 1;
        match ending {
            RunEnding::Succeeded => {
                record.traffic.add_success(self.start.elapsed());
                record.succeeded();
            }
            RunEnding::Refused => record.traffic.add_request(),
            RunEnding::Failed(error) => {
                let error = excerpt(&error);
                record.add_error(&error);
                record.failed(error);
            }
            RunEnding::FailedAgain(error) | RunEnding::NotSent(error) => {
                record.add_error(&excerpt(&error));
            }
        }
    }
}

impl Drop for ReplicaRun {
    fn drop(&mut self) {
        self.log.0.lock().running -= 1;
    }
}

impl Record {
    fn succeeded(&mut self) {
        self.failures_in_a_row = 0;
        // A replica stays degraded until that expires, or its state would change with each request.
        self.state = match self.state {
            ReplicaState::Degraded => ReplicaState::Degraded,
            ReplicaState::Failing if self.keeps_relapsing() => ReplicaState::Degraded,
            _ => ReplicaState::Healthy,
        };
    }

    fn failed(&mut self, error: String) {
        let now = Instant::now();
        if self.failures_in_a_row == 0 {
            self.relapses.push_back(now);
            if self.relapses.len() > RELAPSES {
                self.relapses.pop_front();
            }
        }
        self.failures_in_a_row = self.failures_in_a_row.saturating_add(1);
        let state = match self.failures_in_a_row {
            FAILURES_IN_A_ROW.. => ReplicaState::Failing,
            _ if self.keeps_relapsing() => ReplicaState::Degraded,
            _ => return,
        };
        let is_old = |(_, since): &(String, Instant)| since.elapsed() >= REASON_INTERVAL;
        if !self.state.is_problem() || self.reason.as_ref().is_none_or(is_old) {
            self.reason = Some((error, now));
        }
        (self.state, self.last_evidence) = (state, Some(now));
    }

    fn keeps_relapsing(&self) -> bool {
        let recent = self.relapses.iter().filter(|at| at.elapsed() < EXPIRY);
        let (requests, errors) = self.traffic.within(EXPIRY);
        recent.count() >= RELAPSES && errors * DEGRADED_SHARE >= requests
    }

    fn add_error(&mut self, message: &str) {
        self.total_errors += 1;
        self.traffic.add_error();
        let same = self.errors.iter().position(|(_, it)| it.message == message);
        let earlier = same.and_then(|place| self.errors.remove(place));
        let error = ReplicaError {
            at: clock::unix_time().as_secs(),
            count: earlier.map_or(0, |(_, error)| error.count) + 1,
            message: message.to_owned(),
        };
        self.errors.push_front((Instant::now(), error));
        self.errors.truncate(MAX_ERRORS);
    }

    /// Forgets what is too old.
    fn expire(&mut self) {
        self.errors.retain(|(at, _)| at.elapsed() < ERRORS_KEPT);
        if self.state == ReplicaState::Healthy && self.errors.is_empty() {
            self.reason = None;
        }
        let has_expired = self.last_evidence.is_some_and(|at| at.elapsed() >= EXPIRY);
        if self.state.is_problem() && has_expired {
            // Only a success shows a recovery.
            self.state = match self.failures_in_a_row {
                0 => ReplicaState::Healthy,
                _ => ReplicaState::Unknown,
            };
        }
    }
}

#[cfg(test)]
mod tests;
