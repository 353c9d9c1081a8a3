//! One circuit of a server: which requests a fault concerns, and for how long they go elsewhere first.

use crate::formats::names;
use crate::formats::request::Wanted;
use crate::health::breaker::event::Fault;
use astromesh_core::api::PauseScope;
use std::time::Duration;
use tokio::time::Instant;

/// How long a circuit is open after a fault that may be over at once, or that the request may have caused.
const BRIEF: Duration = Duration::from_secs(1);

/// The same after a fault that is the server's own, unless that names a time.
const USUAL: Duration = Duration::from_secs(5);

/// The same after a fault that rarely ends by itself.
const LONG: Duration = Duration::from_secs(60);

/// The list of another node has the open circuit of its server after this time.
const UNTIL_LISTED: Duration = Duration::from_secs(4);

/// Requests wait for a circuit that becomes half-open at most so long after the first of the failures in a row. Otherwise their clients should
/// learn of the error.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(5);

/// They wait so long for a time that the server has not asked for, and that is only a guess.
const GUESSED_WAIT: Duration = Duration::from_secs(1);

/// How a server can take a request. The best comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Availability {
    /// Its circuits are closed, or half-open.
    Ready,
    /// After the other servers of its group, but before a fallback: one bad request must not make the owner pay for everybody's.
    Degraded,
    /// Only if no other server can take the request.
    CircuitOpen,
    /// Not at all, because the server has said until when it wants no requests. After a rate limit, a client's own request is still sent
    /// if no other server is ready.
    Excluded,
}

/// Why a circuit has opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The server cannot be reached. A health check can close the circuit.
    Unreachable,
    /// It has failed, or is being tested.
    Failure,
    /// It has answered with 500, or has sent an error event. The request may be the reason, so other servers come first, but no request
    /// waits for the circuit.
    Error,
    /// The same if the server itself is broken. A failed health check shows that, and otherwise [`breakdowns`](super::breakdowns) decides.
    Breakdown,
    /// These three are the [states of its engine](super::event::EngineState).
    Reading,
    Silent,
    Stalled,
    /// It has refused such requests. The circuit is open for no time, unless another server has answered one of them.
    Refusal,
    /// It cannot run such requests.
    Unsupported,
    /// It loads the model again for another request.
    Reloading,
    /// It is overloaded, and has said until when.
    Overloaded,
    /// The rate limit is reached, and it has said until when.
    RateLimited,
}

/// A circuit that is open or half-open. Nothing is kept of a closed one.
#[derive(Debug)]
pub(super) struct Circuit {
    pub(super) scope: PauseScope,
    pub(super) cause: Cause,
    pub(super) open_for: Duration,
    /// When its cause happened.
    pub(super) since: Instant,
    /// When the first one happened of those without an answer between them.
    pub(super) first: Instant,
    /// When it becomes half-open.
    pub(super) until: Instant,
    /// How many requests in a row were refused, if that is the cause.
    pub(super) refusals: u32,
    /// Set if its error is known to be the fault of the server.
    pub(super) backoff: Option<Backoff>,
    /// Whether the server seems to have crashed, and has not been seen to restart.
    pub(super) has_crashed: bool,
    /// The reason, for logs and the status.
    pub(super) reason: String,
}

/// The growing time for which a circuit is open if its server fails requests that others answer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backoff {
    pub(super) open_for: Duration,
    /// Whether a request has tested the server after this time. Requests that fail together double it only once.
    pub(super) is_tested: bool,
}

impl Circuit {
    pub(super) fn new(scope: PauseScope, cause: Cause, open_for: Duration, now: Instant) -> Self {
        Self {
            scope,
            cause,
            open_for,
            since: now,
            first: now,
            until: now + open_for,
            refusals: 0,
            backoff: None,
            has_crashed: false,
            reason: String::new(),
        }
    }

    /// The circuit that opens if such a request meets this `fault`.
    pub(super) fn after(fault: Fault, wanted: &Wanted, now: Instant) -> Self {
        let (model, api) = (model_scope(wanted), api_scope(wanted));
        // Shorter requests may still fit into a rate limit.
        let longer = |api| PauseScope {
            min_bytes: wanted.bytes,
            ..api
        };
        let (scope, cause, open_for) = match fault {
            Fault::Unreachable => return Self::unreachable(now),
            Fault::Unavailable => (api, Cause::Failure, BRIEF),
            Fault::Overloaded(Some(wait)) => (api, Cause::Overloaded, wait),
            Fault::Overloaded(None) => (api, Cause::Failure, USUAL),
            Fault::RateLimited(Some(wait)) => (longer(api), Cause::RateLimited, wait),
            Fault::RateLimited(None) => (longer(api), Cause::Failure, USUAL),
            Fault::Error => (api, Cause::Error, BRIEF),
            Fault::FailedRun => (api, Cause::Breakdown, BRIEF),
            // The rest of the answer may be asked for by another API.
            Fault::BrokeOff => (model, Cause::Breakdown, USUAL),
            Fault::BrokeOffAtNode => (model, Cause::Failure, UNTIL_LISTED),
            Fault::Timeout => (api, Cause::Failure, LONG),
            // The account may have other models.
            Fault::Account => (model, Cause::Failure, LONG),
            Fault::LacksApi => (api, Cause::Unsupported, LONG),
            Fault::LacksModel => (model, Cause::Unsupported, USUAL),
            Fault::WrongRefusals => (api, Cause::Refusal, USUAL),
        };
        Self::new(scope, cause, open_for, now)
    }

    pub(super) fn unreachable(now: Instant) -> Self {
        Self::new(PauseScope::default(), Cause::Unreachable, USUAL, now)
    }

    /// The circuit that a probe opens for the requests of this `scope`. A server that `is_restarting` is tested soon: that costs nothing,
    /// while a fallback would be paid for.
    pub(super) fn after_probe(scope: PauseScope, is_restarting: bool, now: Instant) -> Self {
        match is_restarting {
            true => Self::new(scope, Cause::Failure, BRIEF, now),
            false => Self::new(scope, Cause::Breakdown, USUAL, now),
        }
    }

    /// The circuit for a model that the server loads again.
    pub(super) fn reloading(wanted: &Wanted, now: Instant) -> Self {
        Self::new(model_scope(wanted), Cause::Reloading, USUAL, now)
    }

    /// The circuit that only counts refusals of such requests.
    pub(super) fn for_refusals(wanted: &Wanted, now: Instant) -> Self {
        Self::new(api_scope(wanted), Cause::Refusal, Duration::ZERO, now)
    }

    pub(super) fn covers(&self, wanted: &Wanted) -> bool {
        covers(&self.scope, wanted)
    }

    pub(super) fn is_open(&self, now: Instant) -> bool {
        self.until > now
    }

    pub(super) fn availability(&self, now: Instant) -> Availability {
        match self.cause {
            _ if !self.is_open(now) => Availability::Ready,
            Cause::Overloaded | Cause::RateLimited => Availability::Excluded,
            Cause::Error | Cause::Reading => Availability::Degraded,
            _ => Availability::CircuitOpen,
        }
    }

    /// How much longer a request waits that has no other server. `None` if it is not worth waiting.
    pub(super) fn wait_left(&self, now: Instant) -> Option<Duration> {
        if !self.cause.is_failure() || self.since + self.open_for > self.first + MAX_WAIT {
            return None;
        }
        let left = self.until.saturating_duration_since(now);
        Some(match self.cause {
            cause if cause.excludes() => left,
            cause if cause.is_error() => Duration::ZERO,
            _ => left.saturating_sub(self.open_for.saturating_sub(GUESSED_WAIT)),
        })
    }
}

impl Cause {
    pub(super) fn excludes(self) -> bool {
        matches!(self, Self::Overloaded | Self::RateLimited)
    }

    pub(super) fn is_failure(self) -> bool {
        self == Self::Failure || self.is_error() || self.excludes()
    }

    pub(super) fn is_error(self) -> bool {
        matches!(self, Self::Error | Self::Breakdown)
    }

    /// Whether only the stall detector closes the circuit. The front of a server begins an answer also without its engine.
    pub(super) fn is_stall(self) -> bool {
        matches!(self, Self::Reading | Self::Silent | Self::Stalled)
    }
}

/// Whether a circuit with this `scope` is about such requests.
pub(crate) fn covers(scope: &PauseScope, wanted: &Wanted) -> bool {
    let is_model = |model: &String| names::is_same(model, &wanted.model);
    let is_api = match &scope.api {
        Some(api) => api == wanted.api.name(),
        None => scope.model.is_none() || wanted.api.runs_model(),
    };
    is_api && scope.model.as_ref().is_none_or(is_model) && wanted.bytes >= scope.min_bytes
}

/// All requests for the model.
fn model_scope(wanted: &Wanted) -> PauseScope {
    PauseScope {
        model: Some(wanted.model.clone()),
        ..PauseScope::default()
    }
}

/// The requests for the model by the same API.
fn api_scope(wanted: &Wanted) -> PauseScope {
    PauseScope {
        api: Some(wanted.api.name().to_owned()),
        ..model_scope(wanted)
    }
}
