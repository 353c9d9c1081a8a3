//! What routing, other nodes and people learn from a circuit breaker.

use crate::formats::names;
use crate::formats::request::{ModelRequest, Wanted};
use crate::health::breaker::CircuitBreaker;
use crate::health::breaker::circuit::{Availability, Cause, Circuit};
use astromesh_core::api::PauseScope;
use std::time::Duration;
use tokio::time::Instant;

/// Other nodes read only of circuits that are open so long: the others are half-open when the list arrives.
const PUBLISHED: Duration = Duration::from_secs(5);

/// The signs that a server is down for some requests. They may end requests that it has already.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Outage {
    /// Since when its engine counts as stalled, and the message for operators.
    pub(crate) stall: Option<(Instant, String)>,
    /// When it last could not be reached.
    pub(crate) unreachable_at: Option<Instant>,
    /// Since when its port is closed.
    pub(crate) closed_since: Option<Instant>,
}

/// The server has said until when it wants no such requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Exclusion {
    /// Otherwise it is overloaded.
    pub(crate) is_rate_limit: bool,
    pub(crate) left: Duration,
}

impl CircuitBreaker {
    /// How the server can take such a request now.
    pub(crate) fn availability(&self, wanted: &Wanted, now: Instant) -> Availability {
        let all = self.covering(wanted).map(|it| it.availability(now));
        all.max().unwrap_or(Availability::Ready)
    }

    /// How much longer such requests wait for open circuits. `None` if there are none, or if it is not worth waiting.
    pub(crate) fn wait_left(&self, wanted: &Wanted, now: Instant) -> Option<Duration> {
        let mut left = None;
        for circuit in self.covering(wanted).filter(|it| it.is_open(now)) {
            left = left.max(Some(circuit.wait_left(now)?));
        }
        left
    }

    pub(crate) fn exclusion(&self, wanted: &Wanted, now: Instant) -> Option<Exclusion> {
        let is_excluding = |it: &&Circuit| it.availability(now) == Availability::Excluded;
        let circuit = self.covering(wanted).find(is_excluding)?;
        Some(Exclusion {
            is_rate_limit: circuit.cause == Cause::RateLimited,
            left: circuit.until - now,
        })
    }

    /// Whether such requests have failed here and not worked since.
    pub(crate) fn is_open_or_half_open(&self, wanted: &Wanted) -> bool {
        self.covering(wanted).any(|it| it.cause.is_failure())
    }

    /// Whether the server cannot be reached, or has crashed and has answered no such request since. The periodic check alone does not
    /// say that, because a server can list its models without an engine.
    pub(crate) fn is_down(&self, wanted: &Wanted) -> bool {
        self.covering(wanted)
            .any(|it| it.has_crashed || it.cause == Cause::Unreachable)
    }

    /// Whether the server could not be reached last time.
    pub(crate) fn is_unreachable(&self) -> bool {
        self.with_cause(Cause::Unreachable).is_some()
    }

    /// The signs that the server is down for such requests, if there are any.
    pub(crate) fn outage(&self, wanted: &Wanted) -> Option<Outage> {
        let mut outage = Outage {
            closed_since: self.closed_since,
            ..Outage::default()
        };
        for circuit in self.covering(wanted) {
            match circuit.cause {
                Cause::Stalled => outage.stall = Some((circuit.since, circuit.reason.clone())),
                Cause::Unreachable => outage.unreachable_at = Some(circuit.since),
                _ => {}
            }
        }
        (outage != Outage::default()).then_some(outage)
    }

    /// Whether the earlier tries of this request show that it would fail here again.
    pub(crate) fn would_fail(&self, request: &ModelRequest) -> bool {
        self.breakdowns.would_fail(request)
    }

    /// Whether the client of this request has left here before, and now tries again.
    pub(crate) fn has_left(&self, request: &ModelRequest, now: Instant) -> bool {
        self.left.contains(request, now)
    }

    /// Whether a model of the server has answered since `start`.
    pub(crate) fn has_answered_since(&self, start: Instant) -> bool {
        self.last_answer.is_some_and(|answered| answered >= start)
    }

    /// What it may cost the server to answer for `model`: 0 if it did so last, 1 if nothing is known, and 2 if it would replace
    /// another model in its memory.
    pub(crate) fn swap(&self, model: &str) -> u8 {
        self.model.swap(model)
    }

    /// Whether the server has to load `model`, by what it did before.
    pub(crate) fn must_load(&self, model: &str) -> bool {
        self.model.must_load(model)
    }

    /// Why the last request failed, unless such requests have worked since. Requests may have avoided the server: with `is_recent`, an
    /// old failure says nothing any more.
    pub(crate) fn failure(&self, now: Instant, is_recent: bool) -> Option<String> {
        let circuit = self.shown()?;
        let is_old = now.saturating_duration_since(circuit.until) > PUBLISHED;
        (!is_recent || !is_old).then(|| circuit.reason.clone())
    }

    /// Whether the [failure](Self::failure) with this reason concerns only the requests for a model.
    pub(crate) fn is_about_model(&self, reason: &str) -> bool {
        (self.shown()).is_some_and(|it| it.reason == reason && it.scope.model.is_some())
    }

    /// The requests that other nodes should send elsewhere first.
    pub(crate) fn published(&self, now: Instant) -> Vec<PauseScope> {
        let circuits = self.circuits.iter();
        let long = circuits.filter(|it| it.is_open(now) && it.open_for >= PUBLISHED);
        long.map(|it| it.scope.clone()).collect()
    }

    /// Whether the server takes no requests for `model` now.
    pub(crate) fn excludes_model(&self, model: &str, now: Instant) -> bool {
        self.circuits.iter().any(|circuit| {
            let named = circuit.scope.model.as_ref();
            named.is_some_and(|named| names::is_same(named, model))
                && circuit.availability(now) == Availability::Excluded
        })
    }

    /// The circuit whose reason the status shows. A stall takes precedence over later failures, unless the server is unreachable.
    pub(super) fn shown(&self) -> Option<&Circuit> {
        match self.with_cause(Cause::Stalled) {
            Some(stall) => self.with_cause(Cause::Unreachable).or(Some(stall)),
            None => self.circuits.iter().rfind(|it| !it.reason.is_empty()),
        }
    }

    fn with_cause(&self, cause: Cause) -> Option<&Circuit> {
        self.circuits.iter().find(|it| it.cause == cause)
    }

    fn covering(&self, wanted: &Wanted) -> impl Iterator<Item = &Circuit> {
        self.circuits.iter().filter(|it| it.covers(wanted))
    }
}
