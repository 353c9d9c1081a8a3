//! The circuit breaker of a model server, or of the servers of another node: events in, effects out, and no I/O.
//!
//! A server seldom fails as a whole. It fails for one model, by one API, or from one length on, so it has a `circuit` for each such scope.
//! While one is open, its requests go elsewhere first. Then it is half-open: one request tests the server, and opens it again for the others.
//! An answer closes it. This file has all transitions, and `queries` says what routing and people learn of the state.

mod breakdowns;
pub(crate) mod circuit;
pub(crate) mod event;
mod last_model;
mod left_clients;
pub(crate) mod queries;
#[cfg(test)]
mod tests;

use crate::formats::request::Wanted;
use astromesh_core::api::PauseScope;
use breakdowns::Breakdowns;
use circuit::{Availability, Backoff, Cause, Circuit};
use event::{Effects, EngineState, Event, Fault, News, ProbeResult, Suspicion};
use last_model::LastModel;
use left_clients::LeftClients;
use std::time::Duration;
use tokio::time::Instant;

/// Clients choose the names of models, so the number of circuits is limited. The oldest closes first.
const MAX_CIRCUITS: usize = 256;

/// How long a circuit is open after the first error that is known to be the fault of the server.
const FIRST_BACKOFF: Duration = Duration::from_secs(1);

/// The longest such time. The health of a model forgets a failure after a minute, so the next test must come well before that.
const LONGEST_BACKOFF: Duration = Duration::from_secs(30);

/// How long a circuit is open that only the stall detector closes.
const UNTIL_CLOSED: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// After this number of refusals in a row, a second server gets the request too.
const SUSPECT_REFUSALS: u32 = 5;

/// What a node knows of the health of one server. Only [`Self::observe`] changes it.
#[derive(Debug, Default)]
pub(crate) struct CircuitBreaker {
    circuits: Vec<Circuit>,
    breakdowns: Breakdowns,
    /// Since when its port has been closed at each health check.
    closed_since: Option<Instant>,
    /// When a model answered last.
    last_answer: Option<Instant>,
    /// The clients that have left without an answer since then.
    left: LeftClients,
    model: LastModel,
}

impl CircuitBreaker {
    pub(crate) fn observe(&mut self, event: Event<'_>, now: Instant) -> Effects {
        let mut effects = Effects::default();
        match event {
            Event::Sent(wanted) => self.begin_test(wanted, now),
            Event::Answered(wanted) => effects = self.close(wanted, now),
            Event::Completed(wanted) if wanted.api.runs_model() => {
                self.breakdowns.record_answer(&wanted.model);
            }
            Event::Completed(_) => {}
            Event::Refused(wanted) => {
                effects.needs_second_server = self.count_refusal(wanted, now) >= SUSPECT_REFUSALS;
            }
            Event::Failed {
                wanted,
                fault,
                reason,
                suspicion,
            } => effects = self.fail(wanted, fault, reason, suspicion, now),
            Event::AnsweredElsewhere(wanted) => self.back_off(wanted),
            // Until the probes have ended, they decide.
            Event::PassedOn(wanted) if self.breakdowns.has_failed_test(&wanted.model) => {
                self.back_off(wanted);
            }
            Event::PassedOn(_) => {}
            Event::FailedElsewhere(wanted) => {
                self.excuse(wanted, now);
                effects.wake_queues = Some(Duration::ZERO);
            }
            Event::Crashed(wanted) => self.set_crashed(wanted, true),
            Event::CheckedAfterError { wanted, is_down } => {
                self.set_crashed(wanted, is_down);
                if is_down {
                    self.errors(wanted)
                        .for_each(|it| it.cause = Cause::Breakdown);
                    effects.wake_queues = Some(Duration::ZERO);
                }
            }
            Event::ProbeEnded {
                wanted,
                fault,
                result,
            } => effects = self.end_probe(wanted, fault, result, now),
            Event::Unloaded(wanted) => effects.has_changed = self.begin_reload(wanted, now),
            Event::ClientLeft { try_id, start } if !self.has_answered_since(start) => {
                self.left.add(try_id, now);
            }
            Event::ClientLeft { .. } => {}
            Event::PortChecked { is_closed } => {
                effects.is_outage = is_closed && self.closed_since.is_none();
                self.closed_since = is_closed.then(|| self.closed_since.unwrap_or(now));
            }
            Event::CheckPassed => {
                effects.has_changed = self.reach();
                effects.log = effects.has_changed.then_some(News::Recovered);
            }
            Event::CheckFailed(reason) => {
                let has_changed = !self.is_unreachable();
                effects = self.open(Circuit::unreachable(now), reason);
                // Each check wakes the queues anyway.
                (effects.has_changed, effects.wake_queues) = (has_changed, None);
            }
            Event::EngineChecked(finding) => {
                effects.has_changed = self.set_engine_state(finding, now);
                effects.is_outage = effects.has_changed;
            }
        }
        effects
    }

    /// Each half-open circuit opens again for the other requests, until this one is answered.
    fn begin_test(&mut self, wanted: &Wanted, now: Instant) {
        self.model.begin(&wanted.model, now);
        for circuit in self.covering_mut(wanted).filter(|it| !it.is_open(now)) {
            circuit.until = now + circuit.open_for;
            if let Some(backoff) = &mut circuit.backoff {
                backoff.is_tested = true;
            }
            if circuit.cause.excludes() {
                circuit.cause = Cause::Failure;
            }
        }
    }

    fn close(&mut self, wanted: &Wanted, now: Instant) -> Effects {
        let was_avoided = self.availability(wanted, now) != Availability::Ready;
        let was_failing = self.shown().is_some();
        self.circuits
            .retain(|it| it.cause.is_stall() || !it.covers(wanted));
        if wanted.api.runs_model() {
            self.last_answer = Some(now);
            self.left.clear();
        }
        self.model.answered(&wanted.model, now);
        Effects {
            wake_queues: was_avoided.then_some(Duration::ZERO),
            log: (was_failing && self.shown().is_none()).then_some(News::Recovered),
            ..Effects::default()
        }
    }

    fn fail(
        &mut self,
        wanted: &Wanted,
        fault: Fault,
        reason: &str,
        suspicion: Option<Suspicion>,
        now: Instant,
    ) -> Effects {
        let mut circuit = Circuit::after(fault, wanted, now);
        let judgement = suspicion.map(|it| self.breakdowns.record_failure(&wanted.model, it));
        if let Some(judgement) = judgement {
            circuit.cause = match judgement.is_broken {
                true => Cause::Breakdown,
                false => Cause::Error,
            };
        }
        let mut effects = self.open(circuit, reason);
        effects.needs_probe = judgement.is_some_and(|it| it.needs_probe);
        if fault == Fault::BrokeOff {
            // The request for the rest may come here too, and must not count this crash again.
            self.set_crashed(wanted, true);
        }
        effects
    }

    /// Opens a `new` circuit. It keeps what an earlier one with its scope knows of the failures in a row.
    fn open(&mut self, mut new: Circuit, reason: &str) -> Effects {
        let was_failing = self.shown().is_some();
        let mut effects = Effects {
            wake_queues: Some(new.open_for),
            is_outage: new.cause == Cause::Unreachable,
            ..Effects::default()
        };
        let is_same = |old: &Circuit| old.scope == new.scope && !old.cause.is_stall();
        if let Some(same) = self.circuits.iter().position(is_same) {
            let old = self.circuits.remove(same);
            (new.refusals, new.has_crashed) = (old.refusals, old.has_crashed);
            if old.cause != Cause::Refusal {
                new.first = old.first;
            }
            if let Some(backoff) = old.backoff.filter(|_| new.cause.is_error()) {
                new.backoff = Some(backoff);
                new.open_for = new.open_for.max(backoff.open_for);
                new.until = new.since + new.open_for;
            }
        }
        reason.clone_into(&mut new.reason);
        self.add(new);
        if !was_failing && self.shown().is_some() {
            effects.log = Some(News::Fails(reason.to_owned()));
        }
        effects
    }

    /// The time for which the circuit of an error is open doubles with each test that another server has to answer.
    fn back_off(&mut self, wanted: &Wanted) {
        for circuit in self.errors(wanted) {
            let open_for = match circuit.backoff {
                None => FIRST_BACKOFF,
                Some(backoff) if backoff.is_tested => LONGEST_BACKOFF.min(2 * backoff.open_for),
                Some(backoff) => backoff.open_for,
            };
            circuit.backoff = Some(Backoff {
                open_for,
                is_tested: false,
            });
            circuit.open_for = circuit.open_for.max(open_for);
            circuit.until = circuit.until.max(circuit.since + open_for);
        }
    }

    /// The circuit of an error that is not known to be the server's becomes half-open. It does not close, because the server has not worked since.
    fn excuse(&mut self, wanted: &Wanted, now: Instant) {
        for circuit in self.errors(wanted).filter(|it| it.backoff.is_none()) {
            (circuit.open_for, circuit.until) = (Duration::ZERO, now);
        }
    }

    fn set_crashed(&mut self, wanted: &Wanted, has_crashed: bool) {
        for circuit in self.covering_mut(wanted).filter(|it| it.cause.is_failure()) {
            circuit.has_crashed = has_crashed;
        }
    }

    fn end_probe(
        &mut self,
        wanted: &Wanted,
        fault: Fault,
        result: ProbeResult<'_>,
        now: Instant,
    ) -> Effects {
        let has_failed = !matches!(result, ProbeResult::Passed);
        let is_broken = self.breakdowns.record_probe(&wanted.model, has_failed);
        let scope = Circuit::after(fault, wanted, now).scope;
        let circuit =
            Circuit::after_probe(scope, matches!(result, ProbeResult::Restarting(_)), now);
        if let ProbeResult::Failed(reason) | ProbeResult::Restarting(reason) = result {
            let effects = self.open(circuit, reason);
            self.back_off(wanted);
            return effects;
        }
        if !is_broken {
            self.errors(wanted).for_each(|it| it.cause = Cause::Error);
        }
        Effects {
            wake_queues: Some(circuit.open_for),
            ..Effects::default()
        }
    }

    /// Returns how many such requests the server has refused in a row.
    fn count_refusal(&mut self, wanted: &Wanted, now: Instant) -> u32 {
        let new = Circuit::for_refusals(wanted, now);
        if let Some(circuit) = self.circuits.iter_mut().find(|it| it.scope == new.scope) {
            circuit.refusals = circuit.refusals.saturating_add(1);
            return circuit.refusals;
        }
        self.add(Circuit { refusals: 1, ..new });
        1
    }

    /// One request makes the server load its model again, and the others go elsewhere first. Returns `false` if that is so already.
    fn begin_reload(&mut self, wanted: &Wanted, now: Instant) -> bool {
        let new = Circuit::reloading(wanted, now);
        let is_same = |old: &Circuit| old.cause == new.cause && old.scope == new.scope;
        if (self.circuits.iter()).any(|old| is_same(old) && old.is_open(now)) {
            return false;
        }
        self.circuits.retain(|old| !is_same(old));
        self.add(new);
        true
    }

    /// Returns whether the server could not be reached until now.
    fn reach(&mut self) -> bool {
        let is_back = self.is_unreachable();
        if is_back {
            // A restart is the usual remedy for errors.
            self.circuits
                .retain(|it| it.cause != Cause::Unreachable && it.backoff.is_none());
            for circuit in &mut self.circuits {
                circuit.has_crashed = false;
            }
        }
        is_back
    }

    /// Returns whether the state is another one than before.
    fn set_engine_state(
        &mut self,
        finding: Option<&(PauseScope, EngineState)>,
        now: Instant,
    ) -> bool {
        let new = finding.map(|(scope, state)| {
            let (cause, reason) = match state {
                EngineState::Reading => (Cause::Reading, String::new()),
                EngineState::Silent => (Cause::Silent, String::new()),
                EngineState::Stalled(reason) => (Cause::Stalled, reason.clone()),
            };
            Circuit {
                reason,
                ..Circuit::new(scope.clone(), cause, UNTIL_CLOSED, now)
            }
        });
        let old = self.circuits.iter().find(|it| it.cause.is_stall());
        if old.map(|it| (it.cause, &it.scope)) == new.as_ref().map(|it| (it.cause, &it.scope)) {
            return false;
        }
        self.circuits.retain(|it| !it.cause.is_stall());
        if let Some(new) = new {
            self.add(new);
        }
        true
    }

    fn add(&mut self, circuit: Circuit) {
        if self.circuits.len() >= MAX_CIRCUITS {
            // There is one stall at most.
            let oldest = usize::from(self.circuits[0].cause.is_stall());
            self.circuits.remove(oldest);
        }
        self.circuits.push(circuit);
    }

    fn covering_mut(&mut self, wanted: &Wanted) -> impl Iterator<Item = &mut Circuit> {
        self.circuits.iter_mut().filter(|it| it.covers(wanted))
    }

    /// The circuits that errors of such requests have opened.
    fn errors(&mut self, wanted: &Wanted) -> impl Iterator<Item = &mut Circuit> {
        self.covering_mut(wanted).filter(|it| it.cause.is_error())
    }
}
