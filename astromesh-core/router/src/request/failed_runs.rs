//! The limits for retries of a request to a model.
//!
//! A request can crash its server, or the whole machine, and would do that wherever it is sent. So
//! it ends at the second crash. An error that the server survives often depends on the sampled
//! text, such as a tool call that cannot be parsed. It has a higher limit, which only saves work.
//!
//! A frozen machine looks like a link that pauses. So a silent node counts as crashed at first. That
//! is only a guess, and [`Retries::without_pause`](crate::Retries::without_pause) checks it before it ends a request.

use astromesh_core::api::{BROKEN_HEADER, FAILED_RUNS_HEADER, FALLBACK_HEADER};
use astromesh_core::http::response::Response;
use hyper::StatusCode;
use hyper::header::{HeaderMap, HeaderValue};
use maia::NodeId;

/// One crash is most often the fault of the server, and two are most often the fault of the request.
const MAX_CRASHES: u8 = 2;

/// Without this limit, a bad request would run on each server of a large mesh.
const MAX_RUNS: u8 = 4;

/// How a model server has failed a request that it had taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunFailure {
    /// The server has survived it.
    Error,
    /// The server or its node has died, has stalled, or has ended the answer early.
    Crash,
    /// The answer has not begun in time, and would take as long at another server.
    Timeout,
    /// Tools of the request may have acted.
    Acted,
}

/// The failures of one request at model servers, on all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailedRuns {
    count: u8,
    crashes: u8,
    /// The node whose silence is one of the `crashes`. Other nodes do not learn it.
    silent_node: Option<NodeId>,
    /// A failure that allows no retry at all.
    final_failure: Option<RunFailure>,
    /// Whether a fallback provider has had the request. Otherwise one gets an attempt beyond the limits.
    pub has_used_fallback: bool,
}

impl FailedRuns {
    /// The value after one more failure.
    #[must_use]
    pub fn plus(&self, failure: RunFailure) -> Self {
        let mut runs = self.clone();
        runs.count = runs.count.saturating_add(1);
        match failure {
            RunFailure::Error => {}
            RunFailure::Crash => runs.crashes = runs.crashes.saturating_add(1),
            RunFailure::Timeout | RunFailure::Acted => runs.final_failure = Some(failure),
        }
        runs
    }

    /// The value after the request has left a `node` that fell silent.
    #[must_use]
    pub fn plus_silence(&self, node: &NodeId) -> Self {
        Self {
            silent_node: Some(node.clone()),
            ..self.plus(RunFailure::Crash)
        }
    }

    /// The node that counts as crashed only because it fell silent.
    pub fn silent_node(&self) -> Option<&NodeId> {
        self.silent_node.as_ref()
    }

    /// The same failures, with the silence as an error.
    pub(crate) fn without_silence(&self) -> Self {
        let mut runs = self.clone();
        if runs.silent_node.take().is_some() {
            runs.crashes = runs.crashes.saturating_sub(1);
        }
        runs
    }

    /// The same failures, all as errors.
    #[must_use]
    pub fn without_crashes(&self) -> Self {
        Self {
            crashes: 0,
            silent_node: None,
            ..*self
        }
    }

    /// How many of the failures were crashes.
    pub fn crashes(&self) -> u8 {
        self.crashes
    }

    /// The kind of failure that has reached its limit. `None` if another server may get the request.
    pub fn end(&self) -> Option<RunFailure> {
        if self.final_failure.is_some() {
            self.final_failure
        } else if self.crashes >= MAX_CRASHES {
            Some(RunFailure::Crash)
        } else if self.count >= MAX_RUNS {
            Some(RunFailure::Error)
        } else {
            None
        }
    }

    /// Whether a failure since the value `before` ends the request. The attempt at a fallback
    /// provider begins at a limit, and still has to find its server.
    pub fn has_ended_since(&self, before: &Self) -> bool {
        self != before && self.end().is_some()
    }

    /// Reads the headers of another node.
    pub fn read(headers: &HeaderMap) -> Self {
        let number = |name| headers.get(name)?.to_str().ok()?.parse::<u8>().ok();
        let crashes = number(BROKEN_HEADER).unwrap_or(0);
        Self {
            count: number(FAILED_RUNS_HEADER).unwrap_or(0).max(crashes),
            crashes,
            silent_node: None,
            final_failure: None,
            has_used_fallback: headers.contains_key(FALLBACK_HEADER),
        }
    }

    /// Writes the headers for another node.
    pub fn write(&self, headers: &mut HeaderMap) {
        if self.count > 0 {
            headers.insert(FAILED_RUNS_HEADER, u16::from(self.count).into());
        }
        if self.crashes > 0 || self.final_failure.is_some() {
            headers.insert(BROKEN_HEADER, u16::from(self.crashes).into());
        }
        if self.has_used_fallback {
            headers.insert(FALLBACK_HEADER, HeaderValue::from_static("used"));
        }
    }

    /// Takes the failures that another node reports out of its `response`.
    pub(crate) fn take_report(&mut self, response: &mut Response, may_run_twice: bool) {
        let reported = Self::read(response.headers());
        if reported == Self::default() {
            return;
        }
        for name in [BROKEN_HEADER, FAILED_RUNS_HEADER, FALLBACK_HEADER] {
            response.headers_mut().remove(name);
        }
        self.has_used_fallback |= reported.has_used_fallback;
        // Nodes up to 0.1.7 report these two ends as two crashes, and report no other number.
        if response.status() == StatusCode::GATEWAY_TIMEOUT {
            *self = self.plus(RunFailure::Timeout);
        } else if !may_run_twice {
            *self = self.plus(RunFailure::Acted);
        } else {
            while self.crashes < reported.crashes {
                *self = self.plus(RunFailure::Crash);
            }
        }
        self.count = self.count.max(reported.count);
    }
}
