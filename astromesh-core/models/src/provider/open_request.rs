//! A request that a server has. It holds its slot, and reports how the answer goes to the health record, to stall detection and to the prefills.

use crate::health::give_up::HasOtherServer;
use crate::health::record::{Cause, NewPause, PauseState, announce_pause};
use crate::health::verdict::{self, NextStep, Verdict};
use crate::provider::Provider;
use crate::provider::prefill::Prefill;
use crate::request::Wanted;
use crate::request::continuation::has_tool_call;
use crate::slots::Slot;
use crate::slots::shared_context::ContextShare;
use crate::stall::progress::ProgressReporter;
use astromesh_core::model_api::answer_outcome::{AnswerOutcome, Objection};
use astromesh_core::model_api::model_servers::Product;
use astromesh_core::model_api::server_error::ErrorSubject;
use maia::selector::Changes;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A queue grows in front of a server whose errors take longer. A quicker error costs the next request little, and is often a rejection of
/// bad input.
const SLOW_ERROR: Duration = Duration::from_secs(1);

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
    /// Keeps the server busy for its health checks.
    pub(crate) start: Arc<Instant>,
    /// `None` if it needs none.
    pub(crate) slot: Option<Slot>,
    pub(crate) is_over: bool,
}

impl OpenRequest {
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
            let before = self
                .provider
                .health
                .record
                .state(&self.wanted, Instant::now());
            self.provider.health.answered(&self.wanted);
            if before != PauseState::Ready {
                self.changes.notify();
            }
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
                self.provider.health.record.completed(&self.wanted);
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
                    let now = Instant::now();
                    self.provider
                        .health
                        .record
                        .client_left(self.try_id, now, now);
                }
                self.is_over = true;
                self.progress = None;
            }
            AnswerOutcome::Failed(_) | AnswerOutcome::Aborted(_) | AnswerOutcome::CutOff(_) => {
                self.broke_off(outcome);
            }
        }
    }

    /// Counts a broken stream or a slow error, and returns the cause of the pause. The failover of a bad request fails too,
    /// and says nothing new about the server.
    fn count_failed_run(&self) -> Cause {
        let (record, model) = (&self.provider.health.record, &self.wanted.model);
        if !self.is_failover {
            record.extend_streak(model, self.try_id);
        }
        if record.keeps_failing(model) {
            Cause::Breakdown
        } else {
            Cause::Error
        }
    }

    /// The answer has ended early. The next requests for the model go elsewhere first, by each API: the rest may be asked for by another.
    fn broke_off(&mut self, outcome: &AnswerOutcome) {
        (self.is_over, self.progress) = (true, None);
        let by_count = self.count_failed_run();
        let cause = match outcome.subject() {
            None | Some(ErrorSubject::DeadGpu | ErrorSubject::Loading) => Cause::Breakdown,
            Some(_) => by_count,
        };
        let pause = NewPause::of_model(&self.wanted, cause, verdict::FAILURE);
        self.provider
            .health
            .pause(pause, "broke off an answer".to_owned());
        // The request for the rest may come here too, and must not count this crash again.
        self.provider.health.record.set_crashed(&self.wanted, true);
        announce_pause(&self.changes, verdict::FAILURE);
    }

    /// The model has not answered. If that is a failure, people are told the reason.
    pub(crate) fn failed(mut self, verdict: &Verdict, reason: &str) {
        self.is_over = true;
        if verdict.next != NextStep::Late {
            // The server has ended the request itself.
            self.progress = None;
        }
        let is_busy = || self.provider.health.record.has_answered_since(*self.start);
        if let Some(pause) = &verdict.pause
            && !(verdict.next == NextStep::Late && is_busy())
        {
            let reason = if verdict.is_failure() { reason } else { "" };
            let mut counted = pause.clone();
            if pause.cause == Cause::Error && self.start.elapsed() > SLOW_ERROR {
                counted.cause = self.count_failed_run();
            }
            self.provider.health.pause(counted, reason.to_owned());
            announce_pause(&self.changes, pause.lasts);
        }
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        if let Some(progress) = self.progress.take() {
            progress.abandoned();
        }
        if !self.is_over {
            let history = &self.provider.health.record;
            history.client_left(self.try_id, *self.start, Instant::now());
        }
    }
}
