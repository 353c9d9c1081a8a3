//! Opens connections to nodes that have no idle one.
//!
//! The node may be far away, or a packet may be lost. So after a short time the request tries the next node as well. The first
//! connection that opens gets the request. The others continue to open, and go to the pool. If no other node is left, the request waits
//! until its node is dead, or has another address.

use crate::attempts::attempt_record::{AttemptRecord, record_connect_error};
use crate::forwarding::forward::{Forwarder, InFlight};
use crate::health::health_check::DEAD_AFTER;
use crate::health::overload::LagMonitor;
use crate::request::admission::SlotRequest;
use crate::request::outcome::Outcome;
use astromesh_core::http::{ConnectError, PooledConnection};
use astromesh_telemetry::traces::TraceHeaders;
use maia::selector::{Candidate, Candidates};
use maia::{Name, NodeId, Url};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

/// How long a request waits for a connection to a near node before it tries the next node.
pub(crate) const PATIENCE: Duration = Duration::from_millis(500);

/// The same for the node of the session: on another one, the conversation would start again. The system sends a lost packet
/// again after a second.
pub(crate) const SESSION_PATIENCE: Duration = Duration::from_millis(1_500);

/// One attempt at another node.
pub(crate) struct Attempt {
    /// The candidates that the node was chosen from.
    pub(crate) candidates: Candidates,
    pub(crate) id: NodeId,
    pub(crate) record: AttemptRecord,
    /// The trace headers for this attempt, if spans are recorded.
    pub(crate) trace_headers: Option<TraceHeaders>,
    pub(crate) in_flight: InFlight,
    pub(crate) slot: SlotRequest,
}

/// The attempts whose connections are not open yet. Nothing has been sent to their nodes.
#[derive(Default)]
pub(crate) struct Openings {
    /// Each with the time at which it began.
    attempts: Vec<(Attempt, Instant)>,
    connecting: JoinSet<Option<Opened>>,
    /// Tells these tasks when it is dropped. Most requests open no connection, and need none.
    is_needed: Option<watch::Sender<()>>,
}

type Connected = Result<PooledConnection, ConnectError>;

/// The result of one try to open a connection.
struct Opened {
    node: NodeId,
    url: Url,
    connected: Connected,
    /// Whether it has failed as it does during a pause of the link or of a machine.
    is_inconclusive: bool,
}

impl Attempt {
    pub(crate) fn node(&self) -> Candidate<'_> {
        find(&self.candidates, &self.id)
    }
}

impl Openings {
    /// Begins to open a connection for the attempt.
    pub(crate) fn add(&mut self, attempt: Attempt) {
        self.connect(attempt, Instant::now());
    }

    fn connect(&mut self, attempt: Attempt, start: Instant) {
        let forwarder = Arc::clone(&attempt.in_flight.forwarder);
        let is_needed = self.is_needed.get_or_insert_default().subscribe();
        self.connecting.spawn(connect(
            forwarder,
            attempt.candidates.clone(),
            attempt.id.clone(),
            Instant::now(),
            is_needed,
        ));
        self.attempts.push((attempt, start));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.attempts.is_empty()
    }

    /// The name of the node whose connection began to open last.
    pub(crate) fn last_name(&self) -> Option<Name> {
        Some(self.attempts.last()?.0.node().name().clone())
    }

    /// Returns the first attempt whose connection opens or fails. `None` if none does within `patience`.
    /// This node's own `lag` extends the wait, because further handshakes would increase the lag.
    pub(crate) async fn first(
        &mut self,
        patience: Duration,
        lag: &LagMonitor,
    ) -> Option<(Attempt, Connected)> {
        let first = async {
            while let Some(connected) = self.connecting.join_next().await {
                let Opened {
                    node,
                    url,
                    connected,
                    is_inconclusive,
                } = connected.ok()??;
                let is_its = |attempt: &Attempt| attempt.id == node && *attempt.node().url() == url;
                let Some(place) = self.attempts.iter().position(|(it, _)| is_its(it)) else {
                    continue;
                };
                let (attempt, start) = self.attempts.remove(place);
                if !is_inconclusive || start.elapsed() >= DEAD_AFTER {
                    return Some((attempt, connected));
                }
                self.connect(attempt, start);
            }
            None
        };
        tokio::select! {
            biased;
            first = first => first,
            () = lag.sleep(patience) => None,
        }
    }

    /// Gives up the attempts at the nodes that `is_lost` accepts, and returns their ids and names.
    pub(crate) fn give_up(
        &mut self,
        is_lost: impl Fn(&Candidate<'_>) -> bool,
    ) -> Vec<(NodeId, Name)> {
        let mut nodes = Vec::new();
        for (mut attempt, _) in self.attempts.extract_if(.., |(it, _)| is_lost(&it.node())) {
            attempt.record.end(&Outcome::SlowConnection);
            nodes.push((attempt.id.clone(), attempt.node().name().clone()));
        }
        nodes
    }
}

impl Drop for Openings {
    fn drop(&mut self) {
        for (attempt, _) in &mut self.attempts {
            attempt.record.end(&Outcome::SlowConnection);
        }
        self.connecting.detach_all();
    }
}

/// Opens a connection to a node, and records what that says about its health. `None` if its request has gone elsewhere, and an earlier
/// connection finds that out already.
async fn connect(
    forwarder: Arc<Forwarder>,
    candidates: Candidates,
    id: NodeId,
    start: Instant,
    mut is_needed: watch::Receiver<()>,
) -> Option<Opened> {
    let node = find(&candidates, &id);
    let pool = forwarder.connections(node.url());
    let mut connecting = pin!(pool.open_connection(node.url()));
    // This task may begin late, and the node must count as delayed by the time its request moves on.
    let deadline = start + pool.link(node.url()).extend(PATIENCE);
    let in_time = timeout_at(deadline, &mut connecting).await;
    let is_late = in_time.is_err();
    let connected = match in_time {
        Ok(connected) => connected,
        Err(_) if node.load.is_delayed() => tokio::select! {
            connected = connecting => connected,
            _ = is_needed.changed() => return None,
        },
        Err(_) => {
            node.load.set_delayed(true);
            let connected = connecting.await;
            node.load.set_delayed(false);
            connected
        }
    };
    let is_inconclusive = is_late && connected.as_ref().is_err_and(ConnectError::may_be_timeout);
    if is_inconclusive {
        forwarder.suspect(&id);
    } else if let Err(cause) = &connected {
        record_connect_error(node.load, cause);
    }
    Some(Opened {
        url: node.url().clone(),
        node: id,
        connected,
        is_inconclusive,
    })
}

pub(crate) fn find<'a>(candidates: &'a Candidates, id: &NodeId) -> Candidate<'a> {
    let node = candidates.iter().find(|node| node.id() == id);
    node.expect("the node was chosen from these candidates")
}
