//! The health record of a server: which requests go elsewhere first, and why. Failed requests, refusals, failed health checks and stalls
//! are all causes of a pause.
//!
//! A server seldom fails as a whole. It fails for one model, by one API, or from one length on. So each pause names the requests that
//! it is about. When a pause is over, one request tests the server, and the others continue to go elsewhere until it is answered.

use super::super::last_model::LastModel;
use super::super::left_clients::LeftClients;
use crate::formats::names;
use crate::formats::request::{ModelRequest, Wanted};
use astromesh_core::api::PauseScope;
use maia::selector::Changes;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::{Instant, sleep};

/// Clients choose the names of models, so the number of pauses is limited. The oldest ends first.
const MAX_PAUSES: usize = 256;

/// The longest time between two tests of a server.
pub(crate) const LONGEST: Duration = Duration::from_secs(60);

/// Other nodes read of longer pauses only: the others are over when the list arrives.
const PUBLISHED: Duration = Duration::from_secs(5);

/// Requests wait for the end of a pause if that is at most so long after the first of the failures in a row. Otherwise their clients should
/// learn of the error.
const SHORT: Duration = Duration::from_secs(5);

/// They wait so long for a pause that the server has not asked for, whose length is only a guess.
const GUESSED_WAIT: Duration = Duration::from_secs(1);

/// The pause after the first error that is known to be the fault of the server.
const FIRST_BACKOFF: Duration = Duration::from_secs(1);

/// The longest such pause. The health of a model forgets a failure after a minute, so the next test must come well before that.
const LONGEST_BACKOFF: Duration = Duration::from_secs(30);

/// How long a server gets no further requests for a model while it loads it again.
const ALONE: Duration = Duration::from_secs(5);

/// The length of a pause that only the stall detector ends.
const UNTIL_LIFTED: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// What is known of one server, or of the servers of another node.
#[derive(Debug, Default)]
pub(crate) struct HealthRecord {
    state: Mutex<State>,
    /// Notified by each sign of an [`Outage`].
    outages: Notify,
}

#[derive(Debug, Default)]
struct State {
    pauses: Vec<Pause>,
    /// Since when its port has been closed at each health check.
    closed_since: Option<Instant>,
    /// When a model answered last.
    last_answer: Option<Instant>,
    /// The clients that have left without an answer since then.
    left: LeftClients,
    model: LastModel,
}

/// How a server can take a request. The best comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PauseState {
    Ready,
    /// After the other servers of its group, but before a fallback: one bad request must not make the owner pay for everybody's.
    AfterError,
    /// Only if no other server can take the request.
    Paused,
    /// Not at all, because the server has said until when it wants no requests. After a rate limit, a client's own request is still sent
    /// if no other server is ready.
    Excluded,
}

/// Why a server is paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// It cannot be reached. A health check can end the pause.
    Unreachable,
    /// It failed, or is being tested.
    Failure,
    /// It has answered with 500, or has sent an error event. The request may be the reason, so other servers come first, but no request
    /// waits for the end of the pause. See [`HealthRecord::confirm_error`] and [`HealthRecord::excuse_error`].
    Error,
    /// The same if the server itself is broken. A failed health check shows that, and otherwise [`breakdowns`](super::breakdowns) decides.
    Breakdown,
    /// Its engine sends no tokens, and has not answered a probe yet. It may be reading a prompt, so requests still wait for it.
    Reading,
    /// No prompt explains that any longer.
    Silent,
    /// That has lasted so long that the engine counts as hanging.
    Stalled,
    /// It has refused such requests. The pause has no length unless another server has answered one of them.
    Refusal,
    /// It cannot run such requests.
    Unfit,
    /// It loads the model again for another request.
    Alone,
    /// It is overloaded, and has said until when.
    Overloaded,
    /// The rate limit is reached, and it has said until when.
    RateLimited,
}

/// What the stall detector says of an engine that has not answered a probe. Each state has the [`Cause`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum EngineState {
    Reading,
    Silent,
    /// It has the message for operators, which follows the name of the provider.
    Stalled(String),
}

/// A pause that a request causes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NewPause {
    pub(crate) scope: PauseScope,
    pub(crate) cause: Cause,
    pub(crate) lasts: Duration,
}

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

#[derive(Debug)]
struct Pause {
    scope: PauseScope,
    cause: Cause,
    lasts: Duration,
    /// When its cause happened.
    since: Instant,
    /// When the first one happened of those without an answer between them.
    first: Instant,
    until: Instant,
    /// How many requests in a row were refused, if that is the cause.
    refusals: u32,
    /// Set if its error is known to be the fault of the server.
    backoff: Option<Backoff>,
    /// Whether the server seems to have crashed, and has not been seen to restart.
    has_crashed: bool,
    /// What people are told.
    reason: String,
}

/// The growing pause of a server that fails requests which others answer.
#[derive(Clone, Copy, Debug)]
struct Backoff {
    lasts: Duration,
    /// Whether a request has tested the server after a pause of this length. Requests that fail together double it only once.
    is_tested: bool,
}

impl NewPause {
    /// For the requests for the model by the same API.
    pub(crate) fn of_api(wanted: &Wanted, cause: Cause, lasts: Duration) -> Self {
        let mut pause = Self::of_model(wanted, cause, lasts);
        pause.scope.api = Some(wanted.api.name().to_owned());
        pause
    }

    /// For all requests for the model.
    pub(crate) fn of_model(wanted: &Wanted, cause: Cause, lasts: Duration) -> Self {
        let scope = PauseScope {
            model: Some(wanted.model.clone()),
            ..PauseScope::default()
        };
        Self {
            scope,
            cause,
            lasts,
        }
    }
}

impl Cause {
    fn excludes(self) -> bool {
        matches!(self, Self::Overloaded | Self::RateLimited)
    }

    fn is_failure(self) -> bool {
        self == Self::Failure || self.is_error() || self.excludes()
    }

    fn is_error(self) -> bool {
        matches!(self, Self::Error | Self::Breakdown)
    }

    /// Whether only the stall detector ends the pause. The front of a server begins an answer also without its engine.
    fn is_stall(self) -> bool {
        matches!(self, Self::Reading | Self::Silent | Self::Stalled)
    }
}

impl Pause {
    fn new(new: NewPause, now: Instant) -> Self {
        Self {
            scope: new.scope,
            cause: new.cause,
            lasts: new.lasts,
            since: now,
            first: now,
            until: now + new.lasts,
            refusals: 0,
            backoff: None,
            has_crashed: false,
            reason: String::new(),
        }
    }

    fn covers(&self, wanted: &Wanted) -> bool {
        covers(&self.scope, wanted)
    }

    /// How much longer a request waits that has no other server.
    fn wait_left(&self, now: Instant) -> Duration {
        let left = self.until.saturating_duration_since(now);
        if self.cause.excludes() {
            return left;
        }
        if self.cause.is_error() {
            return Duration::ZERO;
        }
        left.saturating_sub(self.lasts.saturating_sub(GUESSED_WAIT))
    }

    fn is_short(&self) -> bool {
        self.cause.is_failure() && self.since + self.lasts <= self.first + SHORT
    }

    fn state(&self, now: Instant) -> PauseState {
        match self.until > now {
            true if self.cause.excludes() => PauseState::Excluded,
            true if matches!(self.cause, Cause::Error | Cause::Reading) => PauseState::AfterError,
            true => PauseState::Paused,
            false => PauseState::Ready,
        }
    }
}

/// Tells waiting requests that a pause begins now, and later that it has ended. They learn of the end of a long one from the health checks.
pub(crate) fn announce_pause(changes: &Changes, lasts: Duration) {
    changes.notify();
    if lasts <= SHORT {
        let changes = changes.clone();
        tokio::spawn(async move {
            sleep(lasts).await;
            changes.notify();
        });
    }
}

/// Whether a pause is about such requests.
pub(crate) fn covers(scope: &PauseScope, wanted: &Wanted) -> bool {
    let is_model = |model: &String| names::is_same(model, &wanted.model);
    let is_api = match &scope.api {
        Some(api) => api == wanted.api.name(),
        None => scope.model.is_none() || wanted.api.runs_model(),
    };
    is_api && scope.model.as_ref().is_none_or(is_model) && wanted.bytes >= scope.min_bytes
}

impl HealthRecord {
    /// How the server can take such a request now.
    pub(crate) fn state(&self, wanted: &Wanted, now: Instant) -> PauseState {
        let state = self.state.lock();
        let pauses = state.pauses.iter().filter(|pause| pause.covers(wanted));
        let states = pauses.map(|pause| pause.state(now));
        states.max().unwrap_or(PauseState::Ready)
    }

    /// How much longer such requests wait for a pause. `None` if there is none, or if it is not worth waiting for the end.
    pub(crate) fn short_pause(&self, wanted: &Wanted, now: Instant) -> Option<Duration> {
        let mut left = None;
        for pause in &self.state.lock().pauses {
            if pause.until > now && pause.covers(wanted) {
                if !pause.is_short() {
                    return None;
                }
                left = left.max(Some(pause.wait_left(now)));
            }
        }
        left
    }

    /// Why the server takes no such request, and for how long.
    pub(crate) fn exclusion(&self, wanted: &Wanted, now: Instant) -> Option<(Cause, Duration)> {
        let state = self.state.lock();
        let pauses = state.pauses.iter().filter(|pause| pause.covers(wanted));
        let mut excluding = pauses.filter(|pause| pause.state(now) == PauseState::Excluded);
        let pause = excluding.next()?;
        Some((pause.cause, pause.until - now))
    }

    /// Such a request begins. If a pause is over, this one is the test, and the pause begins again for the others.
    pub(crate) fn begin(&self, wanted: &Wanted, now: Instant) {
        let mut state = self.state.lock();
        state.model.begin(&wanted.model, now);
        let pauses = state.pauses.iter_mut();
        for pause in pauses.filter(|pause| pause.covers(wanted)) {
            if pause.until > now {
                continue;
            }
            pause.until = now + pause.lasts;
            if let Some(backoff) = &mut pause.backoff {
                backoff.is_tested = true;
            }
            if pause.cause.excludes() {
                pause.cause = Cause::Failure;
            }
        }
    }

    /// Records whether the failure for which such requests are paused was a crash.
    pub(crate) fn set_crashed(&self, wanted: &Wanted, has_crashed: bool) {
        for pause in &mut self.state.lock().pauses {
            if pause.cause.is_failure() && pause.covers(wanted) {
                pause.has_crashed = has_crashed;
            }
        }
    }

    /// Records whether the errors for which such requests are paused come from a broken server.
    pub(crate) fn set_broken(&self, wanted: &Wanted, is_broken: bool) {
        for pause in self.state.lock().errors(wanted) {
            pause.cause = match is_broken {
                true => Cause::Breakdown,
                false => Cause::Error,
            };
        }
    }

    /// Whether the server cannot be reached, or has crashed and has answered no such request since. The periodic check alone does not
    /// say that, because a server can list its models without an engine.
    pub(crate) fn is_down(&self, wanted: &Wanted) -> bool {
        let state = self.state.lock();
        let mut pauses = state.pauses.iter().filter(|pause| pause.covers(wanted));
        pauses.any(|pause| pause.has_crashed || pause.cause == Cause::Unreachable)
    }

    /// A request makes the server load its model again. Until it is answered, others for that model go elsewhere first. Returns `false` if
    /// that is so already.
    pub(crate) fn begin_alone(&self, wanted: &Wanted, now: Instant) -> bool {
        let new = Pause::new(NewPause::of_model(wanted, Cause::Alone, ALONE), now);
        let mut state = self.state.lock();
        let is_same = |pause: &Pause| pause.cause == Cause::Alone && pause.scope == new.scope;
        if state
            .pauses
            .iter()
            .any(|pause| is_same(pause) && pause.until > now)
        {
            return false;
        }
        state.pauses.retain(|pause| !is_same(pause));
        state.add(new);
        true
    }

    /// The server has begun to answer such a request. Returns whether people were told of a failure until now.
    pub(crate) fn answered(&self, wanted: &Wanted, now: Instant) -> bool {
        let mut state = self.state.lock();
        let was_failing = state.failure().is_some();
        state
            .pauses
            .retain(|pause| pause.cause.is_stall() || !pause.covers(wanted));
        if wanted.api.runs_model() {
            state.last_answer = Some(now);
            state.left.clear();
        }
        state.model.answered(&wanted.model, now);
        was_failing && state.failure().is_none()
    }

    /// A request has failed for this reason. Returns whether this is the first failure that people are told of.
    pub(crate) fn pause(&self, mut new: NewPause, reason: String, now: Instant) -> bool {
        let mut state = self.state.lock();
        let was_failing = state.failure().is_some();
        let is_same = |old: &Pause| old.scope == new.scope && !old.cause.is_stall();
        let same = state.pauses.iter().position(is_same);
        let (mut refusals, mut first, mut backoff) = (0, now, None);
        let mut has_crashed = false;
        if let Some(old) = same.map(|same| state.pauses.remove(same)) {
            refusals = old.refusals;
            has_crashed = old.has_crashed;
            if old.cause != Cause::Refusal {
                first = old.first;
            }
            if new.cause.is_error() {
                backoff = old.backoff;
            }
        }
        if let Some(backoff) = backoff {
            new.lasts = new.lasts.max(backoff.lasts);
        }
        if new.cause == Cause::Unreachable {
            self.outages.notify_waiters();
        }
        state.add(Pause {
            reason,
            refusals,
            first,
            backoff,
            has_crashed,
            ..Pause::new(new, now)
        });
        !was_failing && state.failure().is_some()
    }

    /// Another server has answered a request that has failed here, so this server is at fault. Its pause doubles with each test that ends so.
    pub(crate) fn confirm_error(&self, wanted: &Wanted) {
        for pause in self.state.lock().errors(wanted) {
            let lasts = match pause.backoff {
                None => FIRST_BACKOFF,
                Some(backoff) if backoff.is_tested => LONGEST_BACKOFF.min(2 * backoff.lasts),
                Some(backoff) => backoff.lasts,
            };
            pause.backoff = Some(Backoff {
                lasts,
                is_tested: false,
            });
            pause.lasts = pause.lasts.max(lasts);
            pause.until = pause.until.max(pause.since + lasts);
        }
    }

    /// Such a request has failed at two servers, so it was probably the reason. A pause for an error ends, unless that is confirmed.
    pub(crate) fn excuse_error(&self, wanted: &Wanted, now: Instant) {
        for pause in self.state.lock().errors(wanted) {
            if pause.backoff.is_none() {
                // It stays in the record, because the server has not worked since.
                pause.lasts = Duration::ZERO;
                pause.until = now;
            }
        }
    }

    /// The server has refused such a request, which may be the fault of the request. Returns how many it has refused in a row.
    pub(crate) fn count_refusal(&self, wanted: &Wanted, now: Instant) -> u32 {
        let new = NewPause::of_api(wanted, Cause::Refusal, Duration::ZERO);
        let mut state = self.state.lock();
        let is_same = |old: &&mut Pause| old.scope == new.scope;
        if let Some(pause) = state.pauses.iter_mut().find(is_same) {
            pause.refusals = pause.refusals.saturating_add(1);
            return pause.refusals;
        }
        state.add(Pause {
            refusals: 1,
            ..Pause::new(new, now)
        });
        1
    }

    /// Takes what the stall detector says: which requests need the silent engine, and its state. `None` if the engine works. Returns
    /// whether that is news.
    pub(crate) fn set_stall(
        &self,
        finding: Option<(PauseScope, EngineState)>,
        now: Instant,
    ) -> bool {
        let new = finding.map(|(scope, state)| {
            let (cause, reason) = match state {
                EngineState::Reading => (Cause::Reading, String::new()),
                EngineState::Silent => (Cause::Silent, String::new()),
                EngineState::Stalled(reason) => (Cause::Stalled, reason),
            };
            let lasts = UNTIL_LIFTED;
            Pause {
                reason,
                ..Pause::new(
                    NewPause {
                        scope,
                        cause,
                        lasts,
                    },
                    now,
                )
            }
        });
        let mut state = self.state.lock();
        let old = state.pauses.iter().find(|pause| pause.cause.is_stall());
        if old.map(|it| (it.cause, &it.scope)) == new.as_ref().map(|it| (it.cause, &it.scope)) {
            return false;
        }
        state.pauses.retain(|pause| !pause.cause.is_stall());
        if let Some(new) = new {
            state.add(new);
            self.outages.notify_waiters();
        }
        true
    }

    /// A health check has found the port of the server closed, or open.
    pub(crate) fn set_closed(&self, is_closed: bool, now: Instant) {
        let since = &mut self.state.lock().closed_since;
        if !is_closed {
            *since = None;
        } else if since.is_none() {
            *since = Some(now);
            self.outages.notify_waiters();
        }
    }

    /// The signs that the server is down for such requests, if there are any.
    pub(crate) fn outage(&self, wanted: &Wanted) -> Option<Outage> {
        let state = self.state.lock();
        let mut outage = Outage {
            closed_since: state.closed_since,
            ..Outage::default()
        };
        for pause in state.pauses.iter().filter(|pause| pause.covers(wanted)) {
            match pause.cause {
                Cause::Stalled => outage.stall = Some((pause.since, pause.reason.clone())),
                Cause::Unreachable => outage.unreachable_at = Some(pause.since),
                _ => {}
            }
        }
        (outage != Outage::default()).then_some(outage)
    }

    /// Ends with the next sign of an outage after this call.
    pub(crate) fn next_outage(&self) -> Notified<'_> {
        self.outages.notified()
    }

    /// The client of a request that began at `start` has left before an answer, by its own decision or because the request is too large.
    /// That says nothing about the health of the server: only its next try goes elsewhere.
    pub(crate) fn client_left(&self, try_id: u64, start: Instant, now: Instant) {
        let mut state = self.state.lock();
        if state.last_answer.is_some_and(|answered| answered >= start) {
            return;
        }
        state.left.add(try_id, now);
    }

    /// Whether the client of this request has left here before, and now tries again.
    pub(crate) fn has_left(&self, request: &ModelRequest, now: Instant) -> bool {
        self.state.lock().left.contains(request, now)
    }

    /// Whether clients keep leaving without an answer, so that the server may hang. One may just have pressed Stop.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.state.lock().left.departures() >= 2
    }

    /// Whether such requests have failed here and not worked since.
    pub(crate) fn is_in_doubt(&self, wanted: &Wanted) -> bool {
        let state = self.state.lock();
        let has_failed = |pause: &Pause| pause.cause.is_failure() && pause.covers(wanted);
        state.pauses.iter().any(has_failed)
    }

    /// The server answers health checks. Returns whether it could not be reached until now.
    pub(crate) fn reached(&self) -> bool {
        let mut state = self.state.lock();
        let before = state.pauses.len();
        state
            .pauses
            .retain(|pause| pause.cause != Cause::Unreachable);
        let is_back = state.pauses.len() < before;
        if is_back {
            // A restart is the usual remedy for errors.
            state.pauses.retain(|pause| pause.backoff.is_none());
            for pause in &mut state.pauses {
                pause.has_crashed = false;
            }
        }
        is_back
    }

    /// Whether the server could not be reached last time.
    pub(crate) fn is_unreachable(&self) -> bool {
        let state = self.state.lock();
        let mut pauses = state.pauses.iter();
        pauses.any(|pause| pause.cause == Cause::Unreachable)
    }

    /// Whether a model of the server has answered since `start`.
    pub(crate) fn has_answered_since(&self, start: Instant) -> bool {
        let state = self.state.lock();
        state.last_answer.is_some_and(|answered| answered >= start)
    }

    /// What it may cost the server to answer for `model`: 0 if it did so last, 1 if nothing is known, and 2 if it would replace
    /// another model in its memory.
    pub(crate) fn swap(&self, model: &str) -> u8 {
        self.state.lock().model.swap(model)
    }

    /// Whether the server has to load `model`, by what it did before.
    pub(crate) fn must_load(&self, model: &str) -> bool {
        self.state.lock().model.must_load(model)
    }

    /// Why the last request failed, unless such requests have worked since. Requests may have avoided the server: with `is_recent`, an
    /// old failure says nothing any more.
    pub(crate) fn failure(&self, now: Instant, is_recent: bool) -> Option<String> {
        let state = self.state.lock();
        let pause = state.failure()?;
        let is_old = now.saturating_duration_since(pause.until) > PUBLISHED;
        (!is_recent || !is_old).then(|| pause.reason.clone())
    }

    /// Whether the [failure](Self::failure) with this reason has only paused the requests for a model.
    pub(crate) fn is_about_model(&self, reason: &str) -> bool {
        let state = self.state.lock();
        let pause = state.failure().filter(|pause| pause.reason == reason);
        pause.is_some_and(|pause| pause.scope.model.is_some())
    }

    /// The requests that other nodes should send elsewhere first.
    pub(crate) fn published(&self, now: Instant) -> Vec<PauseScope> {
        let state = self.state.lock();
        let pauses = state.pauses.iter();
        let long = pauses.filter(|pause| pause.until > now && pause.lasts >= PUBLISHED);
        long.map(|pause| pause.scope.clone()).collect()
    }

    /// Whether the server takes no requests for `model` now.
    pub(crate) fn excludes_model(&self, model: &str, now: Instant) -> bool {
        let state = self.state.lock();
        let mut pauses = state.pauses.iter();
        pauses.any(|pause| {
            let named = pause.scope.model.as_ref();
            named.is_some_and(|named| names::is_same(named, model))
                && pause.state(now) == PauseState::Excluded
        })
    }
}

impl State {
    fn add(&mut self, pause: Pause) {
        if self.pauses.len() >= MAX_PAUSES {
            // There is one stall at most.
            let oldest = usize::from(self.pauses[0].cause.is_stall());
            self.pauses.remove(oldest);
        }
        self.pauses.push(pause);
    }

    /// The pauses for errors of such requests.
    fn errors(&mut self, wanted: &Wanted) -> impl Iterator<Item = &mut Pause> {
        let pauses = self.pauses.iter_mut();
        pauses.filter(|pause| pause.cause.is_error() && pause.covers(wanted))
    }

    /// The failure to show in the status. A stall takes precedence over later failures, unless the server is unreachable.
    fn failure(&self) -> Option<&Pause> {
        let with_cause = |cause| self.pauses.iter().find(|pause| pause.cause == cause);
        if let Some(stall) = with_cause(Cause::Stalled) {
            return with_cause(Cause::Unreachable).or(Some(stall));
        }
        let mut pauses = self.pauses.iter().rev();
        pauses.find(|pause| !pause.reason.is_empty())
    }
}
