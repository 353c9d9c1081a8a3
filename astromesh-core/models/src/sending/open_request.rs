//! A request that a server has. It holds its slot, and reports how the answer goes to the health record, to stall detection and to the prefills.

use crate::formats::request::Wanted;
use crate::formats::request::continuation::has_tool_call;
use crate::health::breaker::event::{Effects, Event, Fault, Suspicion};
use crate::health::give_up::HasOtherServer;
use crate::health::stall::progress::ProgressReporter;
use crate::health::verdict::{NextStep, Verdict};
use crate::sending::Provider;
use crate::sending::breakdown_probe::BreakdownProbe;
use crate::sending::prefill::Prefill;
use crate::server::endpoint::no_answer::NoAnswer;
use crate::server::slots::Slot;
use crate::server::slots::shared_context::ContextShare;
use astromesh_core::model_api::answer_outcome::{AnswerOutcome, Objection};
use astromesh_core::model_api::model_servers::Product;
use astromesh_core::model_api::server_error::ErrorSubject;
use maia::selector::Changes;
use std::sync::Arc;
use tokio::time::Instant;

/// An open request. If it is dropped, the client has left.
pub(crate) struct OpenRequest {
    pub(crate) provider: Arc<Provider>,
    /// With the server's own name of the model.
    pub(crate) wanted: Arc<Wanted>,
    /// What another server must fit to finish the answer. `None` if none could.
    pub(crate) rest: Option<Wanted>,
    pub(crate) has_other_server: HasOtherServer,
    /// `None` if the server is not watched for stalls, or the answer has ended.
    pub(crate) progress: Option<ProgressReporter>,
    /// `None` if the server has read the prompt, or nothing depends on that.
    pub(crate) prefill: Option<Prefill>,
    pub(crate) changes: Changes,
    pub(crate) try_id: u64,
    /// Whether it takes the place of a stream that has failed.
    pub(crate) is_failover: bool,
    /// `None` if no probe can follow its failure.
    pub(super) probe: Option<BreakdownProbe>,
    /// For how many more events of the answer this is the request's last run. With them the text has advanced, and its limits begin anew.
    pub(super) events_of_last_run: usize,
    /// Whether this node has stopped to wait for the rest of the answer.
    pub(super) is_given_up: bool,
    /// Keeps the server busy for its health checks.
    pub(crate) start: Arc<Instant>,
    /// `None` if it needs none.
    pub(crate) slot: Option<Slot>,
    pub(crate) is_over: bool,
}

impl OpenRequest {
    fn observe(&self, event: Event<'_>) -> Effects {
        self.provider.health.observe(event, &self.changes)
    }

    fn context(&self) -> Option<&ContextShare> {
        self.slot.as_ref()?.context.as_ref()
    }

    /// The server has ended the request because its context is full. Returns whether later requests will wait for room.
    pub(crate) fn record_overflow(&self) -> bool {
        self.context().inspect(|it| it.record_overflow()).is_some()
    }

    /// The answer has begun.
    fn answered(&mut self) {
        if !std::mem::replace(&mut self.is_over, true) {
            self.observe(Event::Answered(&self.wanted));
        }
    }

    /// The next part of the answer has come.
    pub(crate) fn received(&mut self, part: &[u8], is_output: bool) {
        if let Some(progress) = &self.progress {
            progress.received(is_output);
        }
        if is_output {
            if let Some(context) = self.context().filter(|_| !self.is_over) {
                context.begin_answer();
            }
            self.answered();
            if self.events_of_last_run > 0 {
                let lines = part.split(|byte| *byte == b'\n');
                let events = lines.filter(|line| line.contains(&b'{')).count();
                self.events_of_last_run = self.events_of_last_run.saturating_sub(events);
            }
            if let Some(prefill) = self.prefill.take() {
                // Ollama sends a tool call when it is complete.
                let is_ollama = || self.provider.catalog.product() == Product::ollama();
                prefill.finish(self.wanted.has_tools() && is_ollama());
            }
        }
        self.rest
            .take_if(|rest| rest.continues && rest.has_tools() && has_tool_call(rest.api, part));
    }

    /// Records what the reader says of the answer so far.
    pub(crate) fn record(&mut self, outcome: &AnswerOutcome) {
        match outcome {
            AnswerOutcome::Abandoned => {}
            AnswerOutcome::Complete => {
                self.answered();
                self.observe(Event::Completed(&self.wanted));
                if let Some(progress) = self.progress.take() {
                    progress.finished();
                }
            }
            AnswerOutcome::Refused(_) => {
                let mut waits_for_room = false;
                if outcome.is_context_full() {
                    waits_for_room = self.context().is_some_and(|it| !it.is_alone());
                    self.record_overflow();
                }
                if !self.is_over && !waits_for_room && outcome.objection() == Some(Objection::Size)
                {
                    // As after a refusal by status, the next attempt goes to another server, which may be a fallback.
                    let (try_id, start) = (self.try_id, Instant::now());
                    self.observe(Event::ClientLeft { try_id, start });
                }
                self.is_over = true;
                self.progress = None;
            }
            AnswerOutcome::Failed(_) | AnswerOutcome::Aborted(_) | AnswerOutcome::CutOff(_) => {
                self.broke_off(outcome);
            }
        }
    }

    /// What is known of a failure that may come from the request or from a broken server. `subject` is that of its error.
    fn suspicion(&self, subject: Option<ErrorSubject>) -> Suspicion {
        Suspicion {
            // The failover of a bad request fails too, and says nothing new about the server.
            try_id: (!self.is_failover).then_some(self.try_id),
            subject,
            can_probe: self.can_probe(),
        }
    }

    /// Tells the circuit breaker of a fault, and sends a probe if that wants one.
    fn report(&mut self, fault: Fault, reason: &str, suspicion: Option<Suspicion>) {
        let effects = self.observe(Event::Failed {
            wanted: &self.wanted,
            fault,
            reason,
            suspicion,
        });
        if effects.needs_probe
            && let Some(mut probe) = self.probe.take()
        {
            if suspicion.is_some_and(|it| it.subject == Some(ErrorSubject::Loading)) {
                // They may be the reason, as a large `num_ctx` is.
                probe.runner_fields = None;
            }
            let (provider, wanted) = (Arc::clone(&self.provider), Arc::clone(&self.wanted));
            tokio::spawn(probe.run(provider, wanted, fault, self.slot.take()));
        }
    }

    /// A server that is known to be down needs no probe.
    fn can_probe(&self) -> bool {
        let record = &self.provider.health.record;
        self.probe.is_some() && record.read(|it| it.outage(&self.wanted).is_none())
    }

    /// The answer has ended early.
    fn broke_off(&mut self, outcome: &AnswerOutcome) {
        (self.is_over, self.progress) = (true, None);
        // A timeout is the only sign of a hung server with one slot, and a probe would wait as long again.
        let is_certain = self.is_given_up || outcome.subject() == Some(ErrorSubject::DeadGpu);
        let suspicion = (!is_certain).then(|| self.suspicion(outcome.subject()));
        self.report(Fault::BrokeOff, "broke off an answer", suspicion);
    }

    /// The model has not answered. If that is a failure, people are told the reason. Returns the slot, unless a probe has it.
    /// `can_others_move` says whether another server is ready for the requests that an open circuit would be about.
    pub(crate) fn failed(
        mut self,
        verdict: &Verdict,
        no_answer: &NoAnswer,
        can_others_move: impl Fn() -> bool,
    ) -> Option<Slot> {
        self.is_over = true;
        if verdict.next != NextStep::Late {
            // The server has ended the request itself.
            self.progress = None;
        }
        let record = &self.provider.health.record;
        let is_busy = || record.read(|it| it.has_answered_since(*self.start));
        if let Some(fault) = verdict.fault
            && !(fault == Fault::Timeout && is_busy())
        {
            let reason = match verdict.is_failure() {
                true => no_answer.reason.as_str(),
                false => "",
            };
            // After a closed connection or a 502, the server may be restarting, and the next requests wait a moment. But beside a paid
            // fallback they would move instead, perhaps because of one bad request. So there a probe decides.
            let is_cut = matches!(fault, Fault::Unavailable | Fault::Overloaded(_))
                && matches!(verdict.next, NextStep::Limited | NextStep::Acted);
            let is_suspect =
                fault == Fault::FailedRun || is_cut && self.can_probe() && can_others_move();
            let suspicion = is_suspect.then(|| self.suspicion(no_answer.subject()));
            self.report(fault, reason, suspicion);
        }
        self.slot.take()
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        if let Some(progress) = self.progress.take() {
            progress.abandoned();
        }
        if !self.is_over {
            let (try_id, start) = (self.try_id, *self.start);
            self.observe(Event::ClientLeft { try_id, start });
        }
    }
}
