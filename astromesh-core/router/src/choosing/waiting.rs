//! When a request waits at a gateway for the first free slot of any node, and for how long.

use crate::attempts::Attempts;
use crate::network::Network;
use crate::queueing::late_binding::{GatewayQueue, Grant, QueueId, Reserver};
use crate::queueing::send_ahead::Windows;
use crate::request::rejection::Rejection;
use crate::request::target::Target;
use astromesh_core::api::SlotTarget;
use astromesh_mesh::NodeContext;
use astromesh_telemetry::requests::Recorder;
use maia::NodeId;
use maia::selector::{Candidate, Candidates, QueueKey, RequestInfo, Selection, Selector};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The `Retry-After` of a request that cannot wait any longer. A gateway does not see how fast the queues of the nodes move.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// A body up to this length costs about as much as a reservation, so it may as well ask for a slot itself.
const SHORT_BODY_BYTES: u64 = 4 * 1_024;

/// How long a node with a free slot needs to grant it, beside the round trip.
const GRANT_TIME: Duration = Duration::from_millis(10);

/// How long a node with room gets to grant its slot, beside the round trips. After that, it has
/// probably lost that room to another request.
const ROOM_GRANT_TIME: Duration = Duration::from_millis(250);

/// How the wait for a slot has ended.
pub(crate) enum Waited {
    Granted(NodeId, Grant),
    /// No node takes reservations. The request waits in the queue of the next one.
    Unreserved,
    /// No node has had room in time. That may be a wrong guess, so the request chooses again.
    RoomTimedOut,
    /// The queue is full, and no other client has more requests in it.
    NoRoom,
    TooLong,
    /// This node is about to end.
    Closed,
}

/// The name of the queue in which a request waits for a slot for `target`.
fn queue_name<T: Target>(target: SlotTarget, attempts: &Attempts<'_, T>) -> String {
    let queue = QueueId {
        target,
        may_use_local_servers: attempts.job.may_use_local_servers,
        may_run_twice: attempts.may_run_twice(),
    };
    queue.name()
}

/// Decides whether a request waits in the queue of this gateway, and ends its wait.
#[derive(Debug)]
pub(crate) struct WaitPolicy {
    context: Arc<NodeContext>,
    network: Arc<Network>,
    gateway_queue: Arc<GatewayQueue>,
    windows: Arc<Windows>,
}

impl WaitPolicy {
    pub(crate) fn new(
        context: &Arc<NodeContext>,
        network: &Arc<Network>,
        gateway_queue: &Arc<GatewayQueue>,
        windows: &Arc<Windows>,
    ) -> Self {
        Self {
            context: Arc::clone(context),
            network: Arc::clone(network),
            gateway_queue: Arc::clone(gateway_queue),
            windows: Arc::clone(windows),
        }
    }

    /// Whether a request should reserve a slot before it is sent to `node`, which would probably decline it. Its body then crosses the link
    /// once, and it takes no slot from waiting requests. If so, returns the [head start](Selection::set_head_start) of the node.
    pub(crate) fn reserves_first<T: Target>(
        &self,
        node: &Candidate<'_>,
        attempts: &Attempts<'_, T>,
    ) -> Option<Duration> {
        let target = attempts.target;
        let in_flight = node.load.in_flight();
        if node.is_local || in_flight < node.slots? || in_flight < target.concurrency_limit(node)? {
            return None;
        }
        if attempts.request.length.unwrap_or_default() <= SHORT_BODY_BYTES {
            let queue = queue_name(target.slot_target(), attempts);
            let list = self.gateway_queue.list(attempts.job.service);
            let window = self.windows.get(node.id(), attempts.job.kind.clone());
            let goes_ahead = window.is_some_and(|it| it.has_room()) && attempts.may_run_twice();
            if list.waiting_in(&queue) == 0 && !goes_ahead {
                return None;
            }
        }
        Some(self.network.link(node).round_trip() + GRANT_TIME)
    }

    /// How long a request waits for room, if the quotes say that its `node` has none and another
    /// node has some. That is until the other node may take it.
    pub(crate) fn room_timeout(
        &self,
        node: &Candidate<'_>,
        candidates: &Candidates,
        target: &impl Target,
    ) -> Option<Duration> {
        let cost = target.lowest_cost()?;
        if !cost.lacks_room(node.id()) {
            return None;
        }
        let nodes = candidates.suitable(|other| target.suits(other));
        let grant_times = nodes
            .iter()
            .map(|other| self.network.link(other).extend(ROOM_GRANT_TIME));
        Some(cost.room_delay(node, &nodes)? + grant_times.max()?)
    }

    /// Lets a request wait that the node `declined` had no slot for. `request` and `suits` are those of [`Selection::next`].
    /// With a [`room_timeout`](Self::room_timeout), it takes only a slot that probably has room.
    pub(crate) async fn wait_for_slot<T: Target>(
        &self,
        declined: &NodeId,
        room_timeout: Option<Duration>,
        selection: &mut Selection<impl Selector>,
        request: &RequestInfo<'_>,
        suits: impl Fn(&mut Candidate<'_>) -> bool,
        attempts: &mut Attempts<'_, T>,
    ) -> Waited {
        let (job, target, client) = (attempts.job, attempts.target, attempts.client());
        let reserver = Arc::new(Reserver {
            queue: Arc::clone(&self.gateway_queue),
            target: match room_timeout {
                Some(_) => target.slot_target_with_room(),
                None => target.slot_target(),
            },
            own_queues: target.own_queues(),
            // A request in the queue of a node is lost with that node.
            ahead_kind: attempts.may_run_twice().then(|| job.kind.clone()),
        });
        let key = QueueKey {
            queue: &queue_name(reserver.target.clone(), attempts),
            client: client.as_str(),
        };
        let candidates = || {
            target.refresh();
            self.network.candidates(job)
        };
        let keep = |reservation| drop(tokio::spawn(Arc::clone(&reserver).keep(reservation)));
        let (list, start) = (self.gateway_queue.list(job.service), Instant::now());
        selection.declined(declined);
        let _waiting = attempts.recorder.as_ref().map(Recorder::wait);
        let waited = tokio::select! {
            biased;
            () = self.context.lifecycle.queues_closed() => Waited::Closed,
            grant = selection.wait_as(list, key, candidates, request, suits, keep) => match grant {
                Ok(Some((node, grant))) => Waited::Granted(node, grant),
                Ok(None) => Waited::Unreserved,
                Err(_) => Waited::NoRoom,
            },
            () = sleep(job.queue_timeout.saturating_sub(attempts.queued)) => Waited::TooLong,
            // A guess must not use up the time of the request.
            () = sleep(room_timeout.unwrap_or_default().min(job.queue_timeout / 2)), if room_timeout.is_some() => Waited::RoomTimedOut,
        };
        attempts.queued += start.elapsed();
        let reason = match waited {
            Waited::Granted(_, Grant::Reserved(_)) => "it has a slot",
            Waited::Granted(_, Grant::Ahead(_)) => "it is sent ahead to a distant node",
            Waited::Unreserved => "no node takes reservations",
            Waited::RoomTimedOut => "no node has room in its context",
            Waited::NoRoom => "the queue is full",
            Waited::TooLong => "its time is over",
            Waited::Closed => "this node stops",
        };
        attempts.debug(format_args!(
            "leaves the queue after {:.3?}: {reason}",
            attempts.queued
        ));
        waited
    }

    /// The 429 that the request gets unless a node has a free slot for it.
    pub(crate) fn no_slot<T: Target>(&self, attempts: &Attempts<'_, T>) -> Box<Rejection> {
        let detail = format!(
            "no node has a free slot for {}, and the request cannot wait any longer at {} (limits.queued_requests): try again later",
            attempts.target.description(),
            self.context.node.name
        );
        attempts.overloaded("queued_requests", detail, RETRY_AFTER)
    }
}
