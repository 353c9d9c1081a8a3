//! Records the [`Outcome`] of each attempt exactly once: for the health of its replica, in the record of its request, in its span, and in the
//! metrics.

use crate::health::overload::LagMonitor;
use crate::network::Network;
use crate::queueing::send_ahead::WindowSlot;
use crate::request::headers;
use crate::request::outcome::Outcome;
use crate::request::retry_log::id_text;
use crate::request::target::Job;
use astromesh_core::api::{PROVIDER_HEADER, REQUEST_ID_HEADER};
use astromesh_core::http::cut_off::CutOff;
use astromesh_core::http::response::Response;
use astromesh_core::http::{Body, BoxError, ConnectError, chain};
use astromesh_core::model_api::answer_outcome::AnswerOutcome;
use astromesh_core::model_api::answer_status::AnswerStatus;
use astromesh_mesh::{NodeContext, Phase};
use astromesh_telemetry::replica_log::{ReplicaRun, RunEnding};
use astromesh_telemetry::requests::AttemptRecorder;
use astromesh_telemetry::traces::Span;
use hyper::body::{Bytes, Frame, SizeHint};
use hyper::header::{HeaderMap, HeaderValue};
use maia::NodeId;
use maia::selector::{self, MemberLoad, ReplicaRequest};
use maia::view::Capability;
use std::mem::{replace, take};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::Instant;

/// What an [`AttemptRecord`] needs to judge and count its outcome, which may come long after the routing.
#[derive(Debug)]
pub(crate) struct OutcomeRecorder {
    context: Arc<NodeContext>,
    network: Arc<Network>,
    lag: Arc<LagMonitor>,
}

impl OutcomeRecorder {
    pub(crate) fn new(
        context: &Arc<NodeContext>,
        network: &Arc<Network>,
        lag: &Arc<LagMonitor>,
    ) -> Self {
        Self {
            context: Arc::clone(context),
            network: Arc::clone(network),
            lag: Arc::clone(lag),
        }
    }
}

/// An attempt in progress. If it is dropped without an outcome, its client has left.
pub(crate) struct AttemptRecord {
    outcomes: Arc<OutcomeRecorder>,
    pub(crate) node: NodeId,
    /// `None` if the node was not chosen among others, or the outcome says nothing about its health.
    replica: Option<ReplicaRequest>,
    /// What operators see of the replica on this node that has begun to answer.
    run: Option<ReplicaRun>,
    /// Only an attempt at another node has one that records anything.
    pub(crate) span: Span,
    /// Its place in the record of the request, if that has one.
    pub(crate) recorder: Option<AttemptRecorder>,
    /// Only an attempt at a distant node has one.
    pub(crate) window_slot: Option<WindowSlot>,
    /// The time until the response began, without the time in queues.
    latency: Option<Duration>,
    /// When the attempt began, and later when its response did.
    since: Instant,
    /// The total lag of this thread when the attempt began.
    lag_before: Duration,
    has_ended: bool,
    request_id: Option<HeaderValue>,
}

impl AttemptRecord {
    pub(crate) fn new(
        outcomes: &Arc<OutcomeRecorder>,
        node: &NodeId,
        replica: Option<ReplicaRequest>,
        headers: &HeaderMap,
    ) -> Self {
        Self {
            outcomes: Arc::clone(outcomes),
            node: node.clone(),
            replica,
            run: None,
            span: Span::default(),
            recorder: None,
            window_slot: None,
            latency: None,
            since: Instant::now(),
            lag_before: outcomes.lag.total(),
            has_ended: false,
            request_id: headers.get(REQUEST_ID_HEADER).cloned(),
        }
    }

    /// The outcome will not count against the replica, because something else deals with its cause.
    pub(crate) fn exempt_replica(&mut self) {
        if let Some(replica) = self.replica.take() {
            replica.answered(selector::Outcome::Ignored);
        }
    }

    /// Records which model server a response with these headers comes from.
    pub(crate) fn set_server(&self, headers: &HeaderMap) {
        if let (Some(recorder), Some(server)) = (&self.recorder, headers.get(PROVIDER_HEADER)) {
            recorder.set_server(server.to_str().unwrap_or_default());
        }
    }

    /// The node has run the request, and its response began after the time `waited`.
    pub(crate) fn responded(&mut self, response: &Response, waited: Duration) {
        self.latency = Some(waited.saturating_sub(headers::queue_time(response.headers())));
        self.since = Instant::now();
        self.set_server(response.headers());
        self.replica.iter().for_each(ReplicaRequest::responded);
    }

    /// Records the outcome when the body of `response` has ended, unless there is one already. The span ends with the body.
    pub(crate) fn end_with(mut self, mut response: Response, job: &Job<'_>) -> Response {
        self.run = ReplicaRun::take(&mut response);
        if self.has_ended {
            return take(&mut self.span).end_with(response);
        }
        let status = match job.capability {
            Capability::Agent(_) => AnswerStatus::follow_run(&mut response),
            _ => AnswerStatus::follow(&mut response, job.text_answer),
        };
        response.map(|body| {
            Body::new(RecordedBody {
                body,
                record: self,
                status,
            })
        })
    }

    /// Records the outcome. Only the first one counts.
    pub(crate) fn end(&mut self, outcome: &Outcome) {
        if replace(&mut self.has_ended, true) {
            return;
        }
        if let (Some(slot), Outcome::Success, Some(latency)) =
            (self.window_slot.take(), outcome, self.latency)
        {
            slot.finish(latency + self.since.elapsed());
        }
        if let Some(recorder) = &self.recorder {
            recorder.end(outcome.kind(), || outcome.to_string());
        }
        self.update_health(outcome);
        self.update_span(outcome);
        self.end_run(outcome, || outcome.to_string());
        self.outcomes.context.metrics.count_attempt(outcome.name());
    }

    fn is_local(&self) -> bool {
        self.node == self.outcomes.context.node.id
    }

    fn update_health(&mut self, outcome: &Outcome) {
        let Some(replica) = self.replica.take() else {
            return;
        };
        if outcome.is_failure() || *outcome == Outcome::Abandoned && self.latency.is_none() {
            log::debug!(
                "request {} may eject {}: {outcome}",
                id_text(self.request_id.as_ref()),
                self.outcomes
                    .network
                    .name_of(&self.node)
                    .unwrap_or_default()
            );
        }
        match outcome {
            // An answer that the client does not read to its end was in order until then.
            Outcome::Success | Outcome::Abandoned => {
                let elapsed = self.since.elapsed();
                let own_lag = self.outcomes.lag.total().saturating_sub(self.lag_before);
                match self.latency {
                    Some(latency) => replica.completed(latency, elapsed + own_lag),
                    // Clients leave an overloaded node, whichever replica has their requests.
                    None if own_lag > elapsed / 2 => replica.cancel(),
                    None => replica.answered(selector::Outcome::Abandoned(elapsed)),
                }
            }
            // An error event has no status that says who is at fault.
            Outcome::Refused(_) | Outcome::ErrorEvent => replica.refused(&outcome.to_string()),
            Outcome::Unavailable { .. }
            | Outcome::ServerError(_)
            | Outcome::BrokeOff(_)
            | Outcome::Timeout(_) => replica.failed(&outcome.to_string()),
            // The next node gets the request, so the client loses nothing.
            Outcome::Declined | Outcome::Rejected { .. } => {
                replica.answered(selector::Outcome::Ignored);
            }
            Outcome::ConnectionLost => {
                let load = self.outcomes.context.loads.member(&self.node);
                load.failed(&outcome.to_string());
                load.connection_failed();
                replica.cancel();
            }
            // A connection may outlive its attempt, so `record_connect_error` judges it.
            // The health check has judged a silent node.
            Outcome::NotSent(_)
            | Outcome::Silent
            | Outcome::SlowConnection
            | Outcome::RequestTooLong
            | Outcome::RequestBrokeOff => replica.cancel(),
        }
    }

    /// Ends the run of a replica whose answer had begun. Clients often close a stream before its last bytes, so that is a success.
    fn end_run(&mut self, outcome: &Outcome, error: impl FnOnce() -> String) {
        if let Some(run) = self.run.take() {
            run.end(match outcome.is_failure() {
                true => RunEnding::Failed(error()),
                false => RunEnding::Succeeded,
            });
        }
    }

    fn update_span(&mut self, outcome: &Outcome) {
        self.span.set_text("astromesh.outcome", outcome.name());
        match outcome {
            Outcome::Success | Outcome::Declined => self.span.succeed(),
            // The status is the type of the error.
            Outcome::Rejected { .. }
            | Outcome::Unavailable { .. }
            | Outcome::Refused(_)
            | Outcome::ServerError(_) => {}
            Outcome::SlowConnection => self.span.fail("not_sent"),
            _ => self.span.fail(outcome.name()),
        }
    }
}

impl Drop for AttemptRecord {
    fn drop(&mut self) {
        self.end(&Outcome::Abandoned);
    }
}

/// Records that a connection to a node could not be opened.
pub(crate) fn record_connect_error(load: &MemberLoad, cause: &ConnectError) {
    // This node may be short of ports or files: that is no fault of the other one.
    if !cause.is_shortage() {
        load.failed(&chain(cause));
        load.connection_failed();
    }
}

/// The body of an answer, whose end is the outcome of its attempt.
struct RecordedBody {
    body: Body,
    record: AttemptRecord,
    status: AnswerStatus,
}

impl RecordedBody {
    /// Records the outcome of the answer. `error` is set if the body has broken off.
    fn end(&mut self, error: Option<&BoxError>) {
        if self.record.has_ended {
            return;
        }
        let outcome = match self.status.outcome() {
            AnswerOutcome::Complete => Outcome::Success,
            AnswerOutcome::Abandoned => Outcome::Abandoned,
            AnswerOutcome::CutOff(reason) => self.broke_off(&reason, error),
            AnswerOutcome::Refused(_) => {
                if let Some(run) = self.record.run.take() {
                    run.end(RunEnding::Refused);
                }
                Outcome::ErrorEvent
            }
            failure @ (AnswerOutcome::Failed(_) | AnswerOutcome::Aborted(_)) => {
                self.record.end_run(&Outcome::ErrorEvent, || {
                    format!("{}: {failure}", Outcome::ErrorEvent)
                });
                Outcome::ErrorEvent
            }
        };
        if outcome == Outcome::Abandoned && !self.status.has_output() {
            // The replica has shown neither that it works nor that it fails.
            self.record.run = None;
        }
        self.record.end(&outcome);
    }

    fn broke_off(&mut self, reason: &str, error: Option<&BoxError>) -> Outcome {
        // A node ends its answers itself when its machine sleeps or is needed. That is no fault of the replica.
        if self.record.outcomes.context.lifecycle.phase() != Phase::Running {
            self.record.run = None;
        }
        Outcome::BrokeOff(match error {
            Some(error) if error.is::<CutOff>() => error.to_string(),
            Some(_) if !self.record.is_local() => {
                "it closed the connection during a response".to_owned()
            }
            _ => format!("its answer broke off: {reason}"),
        })
    }
}

impl Drop for RecordedBody {
    fn drop(&mut self) {
        self.end(None);
    }
}

impl hyper::body::Body for RecordedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        let mut poll = || Pin::new(&mut this.body).poll_frame(context);
        let span = &this.record.span;
        let frame = ready!(if span.is_recording() {
            span.in_scope(poll)
        } else {
            poll()
        });
        match &frame {
            Some(Err(error)) => this.end(Some(error)),
            Some(Ok(_)) if !this.body.is_end_stream() => {}
            _ => this.end(None),
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
