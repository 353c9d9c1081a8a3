//! An attempt at another node.

use crate::attempts::attempt_end::{AttemptEnd, UnreachableNode};
use crate::attempts::attempt_record::{AttemptRecord, record_connect_error};
use crate::attempts::open_connection::{Attempt, PATIENCE, SESSION_PATIENCE, find};
use crate::attempts::{Attempts, RemoteChoice};
use crate::forwarding::forward::{Forwarded, InFlight, StaleConnection, forward};
use crate::forwarding::give_up::has_other_node;
use crate::request::admission::{SlotRequest, is_declined};
use crate::request::headers::{self, NodeReport};
use crate::request::outcome::Outcome;
use crate::request::rejection::{Rejection, ran_nothing};
use crate::request::routed::{LostNode, RouteOutcome, Routed};
use crate::request::run_ledger::{RunFailure, RunLedger};
use crate::request::target::Target;
use astromesh_core::http::response::{Response, header_text};
use astromesh_core::http::{Body, ConnectError, PooledConnection};
use astromesh_telemetry::traces::{Span, SpanKind, TraceHeaders};
use hyper::StatusCode;
use hyper::header::{HeaderValue, TE};
use hyper::http::request::Parts;
use maia::selector::Candidate;
use maia::view::Status;
use maia::{NodeId, Url};
use std::time::Duration;
use tokio::time::Instant;

impl<T: Target> Attempts<'_, T> {
    /// Sends the request on an idle connection to the chosen node, or else on the first connection that opens.
    pub(super) async fn run_at(&mut self, choice: RemoteChoice) -> AttemptEnd {
        let RemoteChoice {
            candidates,
            id,
            slot,
            replica,
            window_slot,
        } = choice;
        let node = find(&candidates, &id);
        // Nodes often fail together, and a proxy before a dead node accepts the request. Such a node must not count as its last run.
        if self.is_last_run(&id) && self.is_down(&id).await {
            replica.cancel();
            return AttemptEnd::Skipped(Some(self.skip_down(&node)));
        }
        let body = match self.start() {
            Ok(body) => body,
            Err(end) => {
                replica.cancel();
                return *end;
            }
        };
        self.target.sent(&id);
        let mut record = self.begin_record(&id, Some(replica));
        record.span = self.span(node.url());
        record.window_slot = window_slot;
        let traces = self.dispatcher.context.traces.as_ref();
        let attempt = Attempt {
            candidates: candidates.clone(),
            id: id.clone(),
            record,
            // The next attempt replaces them in the request.
            trace_headers: traces
                .map(|traces| TraceHeaders::of(&self.request.head.headers, Some(traces))),
            in_flight: InFlight::new(&self.dispatcher.forwarder, node.load).with_member(
                &id,
                node.url(),
                self.job.service,
            ),
            slot,
        };
        let connections = self.dispatcher.network.connections(node.url());
        if let Some(connection) = connections.idle_connection(node.url()) {
            return self.send(connection, attempt, body).await;
        }
        self.openings.add(attempt);
        let session_node = self.job.session.as_ref().and_then(|it| it.node.as_ref());
        let patience = match session_node == Some(&id) {
            true => SESSION_PATIENCE,
            false => PATIENCE,
        };
        // Most requests need no new connection, and none of the memory for this.
        Box::pin(self.run_at_first(connections.link(node.url()).extend(patience))).await
    }

    /// Sends the request to the node whose connection opens first, if that happens within `patience`.
    pub(super) async fn run_at_first(&mut self, patience: Duration) -> AttemptEnd {
        match self.openings.first(patience, &self.dispatcher.lag).await {
            Some((attempt, Ok(connection))) => self.send_again(connection, attempt).await,
            Some((mut attempt, Err(cause))) => {
                let node = find(&attempt.candidates, &attempt.id);
                AttemptEnd::NotSent(self.end_unsent(&mut attempt.record, &node, &cause))
            }
            None => AttemptEnd::SlowConnection,
        }
    }

    /// The same if no other node is left, so that a failed connection leads to no retry.
    pub(super) async fn run_at_last(&mut self) -> AttemptEnd {
        match self.run_at_first(PATIENCE).await {
            AttemptEnd::NotSent(node) => AttemptEnd::Skipped(Some(node)),
            AttemptEnd::SlowConnection => AttemptEnd::Skipped(None),
            end => end,
        }
    }

    /// Sends the request from its beginning.
    async fn send_again(
        &mut self,
        connection: PooledConnection,
        mut attempt: Attempt,
    ) -> AttemptEnd {
        match self.request.start() {
            Some(body) => self.send(connection, attempt, body).await,
            None => {
                attempt.record.end(&Outcome::SlowConnection);
                AttemptEnd::BodyGone
            }
        }
    }

    async fn send(
        &mut self,
        connection: PooledConnection,
        attempt: Attempt,
        body: Body,
    ) -> AttemptEnd {
        let Attempt {
            candidates,
            id,
            mut record,
            trace_headers,
            mut in_flight,
            slot,
        } = attempt;
        let headers = &mut self.request.head.headers;
        slot.write(headers);
        if let Some(ledger) = self.job.ledger {
            ledger.write(headers);
        }
        if self.job.wants_tokens {
            headers.insert(TE, HeaderValue::from_static("trailers"));
        }
        if let Some(trace_headers) = trace_headers {
            trace_headers.write(headers);
        }
        if self.dispatcher.context.mesh.is_some() {
            let id = HeaderValue::from_str(id.as_str()).expect("an id is visible ASCII");
            headers.insert(headers::RECIPIENT, id);
        }
        let node = &find(&candidates, &id);
        let is_only = candidates.iter().nth(1).is_none();
        let (request, may_repeat) = (&self.request, self.may_run_twice());
        let mut was_closed = false;
        let again = |stale| {
            was_closed = stale == StaleConnection::Closed;
            match was_closed && (!is_only || !may_repeat) {
                true => None,
                false => request.start(),
            }
        };
        in_flight.set_connection(&connection, may_repeat);
        let (dispatcher, job, target, ended) =
            (self.dispatcher, self.job, self.target, &self.ended);
        let is_last_run = self.is_last_run(&id);
        let try_move = || {
            !is_last_run
                && request.can_start()
                && has_other_node(&dispatcher.network, job, target, |other| {
                    *other != id && !ended.contains(other)
                })
                && dispatcher.retries.try_retry()
        };
        let start = Instant::now();
        let forwarded = forward(
            node.url(),
            connection,
            &request.head,
            body,
            again,
            try_move,
            in_flight,
        );
        let forwarded = forwarded.await;
        if self.request.is_too_long() {
            self.end(&mut record, node.name(), Outcome::RequestTooLong);
            return self.too_long();
        }
        match forwarded {
            Forwarded::Response(mut response, _)
                if slot == SlotRequest::IfFree && is_declined(&response) =>
            {
                let report = NodeReport::take(&mut response);
                // The node's number does not include this request.
                drop(response);
                report.record(node.load);
                self.end_declined(&mut record, node.name())
            }
            Forwarded::Response(response, waited) => {
                self.judge_response(node, record, response, waited).await
            }
            Forwarded::Unknown(status, detail) => {
                // The time may have passed in the queue of the node, which gives its model server the whole timeout afterwards.
                if status == StatusCode::GATEWAY_TIMEOUT
                    && slot == SlotRequest::Queue
                    && target.has_answered_since(&id, start)
                {
                    record.exempt_replica();
                }
                self.judge_no_response(node, record, status, detail).await
            }
            Forwarded::Moved(detail) => {
                if let Some(ledger) = self.ledger_for_loss(&id) {
                    ledger.record_silence(&id);
                }
                self.end(&mut record, node.name(), Outcome::Silent);
                let response = self.target.error(StatusCode::BAD_GATEWAY, detail);
                AttemptEnd::Silent(id, Routed::rejected(response, RouteOutcome::Broken))
            }
            Forwarded::NotSent(cause) => {
                record_connect_error(node.load, &cause);
                if was_closed {
                    // The node had the request before it refused the second connection.
                    self.count_death(self.ledger_for_loss(&id), &id).await;
                }
                AttemptEnd::NotSent(self.end_unsent(&mut record, node, &cause))
            }
        }
    }

    async fn is_down(&self, node: &NodeId) -> bool {
        // Few requests get here, and the others need no memory for this.
        Box::pin(
            self.dispatcher
                .retries
                .is_down(&LostNode::Closed(node.clone())),
        )
        .await
    }

    /// Enters a crash if a node that has closed a connection has died. It may also have closed a stale one, or have stopped gracefully.
    async fn count_death(&self, ledger: Option<&RunLedger>, node: &NodeId) {
        let member = self.dispatcher.network.member(node);
        let has_stopped = member.is_some_and(|it| it.status == Status::Left || it.is_draining());
        if let Some(ledger) = ledger
            && !has_stopped
            && self.is_down(node).await
        {
            ledger.record(RunFailure::Crash);
        }
    }

    fn skip_down(&self, node: &Candidate<'_>) -> UnreachableNode {
        let outcome = Outcome::NotSent("it accepts no connections".to_owned());
        self.skip(node, &outcome);
        UnreachableNode {
            id: node.id().clone(),
            reason: format!("{}: {outcome}", node.name()),
            has_moved: false,
        }
    }

    fn end_unsent(
        &mut self,
        record: &mut AttemptRecord,
        node: &Candidate<'_>,
        cause: &ConnectError,
    ) -> UnreachableNode {
        self.end(record, node.name(), Outcome::NotSent(cause.to_string()));
        UnreachableNode {
            id: node.id().clone(),
            reason: format!("{}: {cause}", node.name()),
            has_moved: self.dispatcher.network.has_moved(node),
        }
    }

    /// The node got the request, and gave no response.
    async fn judge_no_response(
        &mut self,
        node: &Candidate<'_>,
        mut record: AttemptRecord,
        status: StatusCode,
        detail: String,
    ) -> AttemptEnd {
        let outcome = match status {
            StatusCode::BAD_GATEWAY => Outcome::ConnectionLost,
            StatusCode::GATEWAY_TIMEOUT => Outcome::Timeout("no response in time"),
            _ => Outcome::RequestBrokeOff,
        };
        let ledger = self.ledger_for_loss(node.id());
        self.end(&mut record, node.name(), outcome);
        drop(record);
        let mut unknown = Routed::rejected(self.target.error(status, detail), RouteOutcome::Broken);
        if status != StatusCode::BAD_GATEWAY {
            return AttemptEnd::Responded(unknown);
        }
        unknown.lost = Some(LostNode::Closed(node.id().clone()));
        self.count_death(ledger, node.id()).await;
        let has_moved = self.dispatcher.network.has_moved(node);
        if !self.may_run_twice() {
            self.dispatcher.queries.ask_peers().await;
        }
        AttemptEnd::Lost {
            node: node.id().clone(),
            has_moved,
            may_run_twice: self.may_run_twice(),
            unknown,
        }
    }

    async fn judge_response(
        &mut self,
        node: &Candidate<'_>,
        mut record: AttemptRecord,
        mut response: Response,
        waited: Duration,
    ) -> AttemptEnd {
        record.span.set_status(response.status());
        let report = NodeReport::take(&mut response);
        if self.dispatcher.context.mesh.is_some() {
            report.record(node.load);
        }
        if let (Some(slot), Some(active)) = (&record.window_slot, report.active) {
            slot.report_others(active.saturating_sub(node.load.sent_from_here()));
        }
        let ledger = self.job.ledger;
        let has_failed =
            ledger.is_some_and(|it| it.take_report(node.id(), &mut response, self.may_run_twice()));
        if ran_nothing(&response) {
            let rejection = Box::new(Box::pin(Rejection::read(response)).await);
            let is_avoided = self.target.record_rejection(node.id(), &rejection);
            // If it has broken model servers, the request itself may be the reason.
            if is_avoided || has_failed {
                record.exempt_replica();
            }
            self.end_rejected(&mut record, node.name(), &rejection);
            return AttemptEnd::Rejected(node.id().clone(), rejection, waited);
        }
        self.responded(&mut record, node.name(), &response, waited);
        let name = || header_text(node.name().as_str());
        AttemptEnd::Responded(Routed {
            response: record.end_with(response, self.job),
            node: Some(node.id().clone()),
            lost: None,
            // A node that forwards requests itself names the one that ran this one.
            ran_by: Some(report.ran_by.unwrap_or_else(name)),
            waited,
            outcome: RouteOutcome::Forwarded,
        })
    }

    /// Begins the span of an attempt at another node.
    fn span(&mut self, url: &Url) -> Span {
        let Parts {
            method,
            uri,
            headers,
            ..
        } = &mut self.request.head;
        let traces = self.dispatcher.context.traces.as_ref();
        let name = || method.as_str().to_owned();
        let mut span = Span::start(traces, SpanKind::Client, headers, name);
        if span.is_recording() {
            span.set_text("http.request.method", method.as_str());
            span.set_text("url.full", &format!("{url}{}", uri.path()));
            span.set_text("server.address", &url.host().to_string());
            span.set_number("server.port", url.port().into());
            span.set_number("astromesh.attempt", self.count.into());
        }
        span
    }
}
