//! An attempt on this node.

use crate::attempts::Attempts;
use crate::attempts::attempt_end::AttemptEnd;
use crate::attempts::attempt_record::AttemptRecord;
use crate::forwarding::forward::{InFlight, guarded};
use crate::queueing::slots::HeldSlot;
use crate::request::admission::SlotRequest;
use crate::request::headers;
use crate::request::outcome::Outcome;
use crate::request::rejection::NotRun;
use crate::request::routed::{RouteOutcome, Routed};
use crate::request::target::Target;
use astromesh_core::http::response::Response;
use astromesh_mesh::QUEUES_CLOSED;
use astromesh_telemetry::requests::Recorder;
use hyper::{Request, StatusCode};
use maia::selector::{Permit, ReplicaRequest};
use std::pin::pin;
use std::time::Duration;
use tokio::time::Instant;

impl<T: Target> Attempts<'_, T> {
    /// Receives the request, takes the slots of this node, and has the target run it.
    pub(super) async fn run_here(
        &mut self,
        slot: SlotRequest,
        replica: Option<ReplicaRequest>,
    ) -> AttemptEnd {
        let (dispatcher, target) = (self.dispatcher, self.target);
        let node = &dispatcher.context.node;
        let mut request = match self.start() {
            Ok(body) => Request::from_parts(self.request.head.clone(), body),
            Err(end) => {
                replica.inspect(ReplicaRequest::cancel);
                return *end;
            }
        };
        if replica.is_none() {
            self.record_without_choice(&node.id, &node.name);
        }
        let mut record = self.begin_record(&node.id, replica);
        // An attempt at another node has named that one.
        request.headers_mut().remove(headers::RECIPIENT);
        SlotRequest::Queue.write(request.headers_mut());
        let mut held = match slot {
            SlotRequest::Reserved(slot) => dispatcher.slots.take(slot).unwrap_or_default(),
            SlotRequest::Queue | SlotRequest::IfFree => HeldSlot::default(),
        };
        let mut in_flight = InFlight::new(&dispatcher.forwarder, &dispatcher.context.local_load);
        let request = match target.receive(request).await {
            Ok(request) => request,
            Err(response) => return self.end_unreceived(&mut record, response),
        };
        let (permits, queued) = match self.acquire_slots(slot, &mut held, &mut record).await {
            Ok(acquired) => acquired,
            Err(end) => return end,
        };
        in_flight.permits = permits;
        let start = Instant::now();
        let admission = held.into_admission(slot);
        // Unless it is pinned, `await` copies this large future.
        let ran = pin!(target.run(request, admission)).await;
        let waited = start.elapsed();
        match ran {
            Ok(mut response) => {
                self.responded(&mut record, &node.name, &response, waited);
                headers::add_queue_time(response.headers_mut(), queued);
                let response = record.end_with(guarded(response, in_flight), self.job);
                AttemptEnd::Responded(Routed {
                    waited,
                    ..self.ran_here(response)
                })
            }
            Err(NotRun::Declined) => self.end_declined(&mut record, &node.name),
            Err(NotRun::Rejected(rejection)) => {
                // The health checks of this node know the state of its own servers.
                record.exempt_replica();
                self.end_rejected(&mut record, &node.name, &rejection);
                AttemptEnd::RejectedHere(rejection)
            }
        }
    }

    /// Gets a slot of each limit of the job, from those that are `held` for it if possible.
    /// Also returns the time in their queues. That is zero if all were free, however long a busy machine has paused this thread.
    async fn acquire_slots(
        &mut self,
        slot: SlotRequest,
        held: &mut HeldSlot,
        record: &mut AttemptRecord,
    ) -> Result<([Option<Permit>; 2], Duration), AttemptEnd> {
        let (context, client) = (&self.dispatcher.context, self.client());
        let name = &context.node.name;
        held.transfer(&client);
        let mut permits = [None, None];
        let mut queued = Duration::ZERO;
        for (permit, limit) in permits
            .iter_mut()
            .zip(self.job.limits.into_iter().flatten())
        {
            *permit = held
                .take(limit)
                .or_else(|| limit.try_acquire(client.as_str()));
            if permit.is_some() {
                continue;
            }
            if slot == SlotRequest::IfFree {
                return Err(self.end_declined(record, name));
            }
            // The reservation was for other limits, as before a reload. Its slots must not wait in a queue.
            *held = HeldSlot::default();
            let start = Instant::now();
            let _waiting = self.recorder.as_ref().map(Recorder::wait);
            let acquired = tokio::select! {
                biased;
                () = context.lifecycle.queues_closed() => {
                    record.exempt_replica();
                    let (status, reason) = (StatusCode::SERVICE_UNAVAILABLE, QUEUES_CLOSED.to_owned());
                    self.end(record, name, Outcome::Rejected { status, reason });
                    return Err(AttemptEnd::Responded(self.unavailable(QUEUES_CLOSED)));
                }
                acquired = limit.acquire(client.as_str()) => acquired,
            };
            queued += start.elapsed();
            match acquired {
                Ok(acquired) => *permit = Some(acquired),
                Err(full) => {
                    let detail = format!("{name} is running as many requests as it can");
                    let rejection =
                        self.overloaded("concurrent_requests", detail, full.retry_after);
                    self.end_rejected(record, name, &rejection);
                    return Err(AttemptEnd::RejectedHere(rejection));
                }
            }
        }
        Ok((permits, queued))
    }

    /// The body has not arrived, as the `response` says.
    fn end_unreceived(&mut self, record: &mut AttemptRecord, response: Response) -> AttemptEnd {
        let outcome = match response.status() {
            StatusCode::PAYLOAD_TOO_LARGE => Outcome::RequestTooLong,
            _ => Outcome::RequestBrokeOff,
        };
        self.end(record, &self.dispatcher.context.node.name, outcome);
        AttemptEnd::Responded(match response.status() {
            // Another node may get the whole body.
            StatusCode::REQUEST_TIMEOUT => Routed::rejected(response, RouteOutcome::Local),
            _ => self.ran_here(response),
        })
    }

    fn ran_here(&self, response: Response) -> Routed {
        let node = &self.dispatcher.context.node;
        Routed {
            node: Some(node.id.clone()),
            ran_by: Some(node.name_value.clone()),
            ..Routed::rejected(response, RouteOutcome::Local)
        }
    }
}
