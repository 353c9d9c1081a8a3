//! A snapshot of a node for checking the invariants. Only this file reads the state of a node for that.

use crate::state_machine::node::pending::Purpose;
use crate::state_machine::node::{Node, RequestId};
use crate::values::address::Url;
use crate::values::id::NodeId;
use crate::values::message::Status;
use crate::values::record::Version;
use crate::values::time::Instant;
use crate::values::view::{Member, View};
use std::sync::Arc;
use std::time::Duration;

/// The circumstances of an event on a node.
#[derive(Debug)]
pub(super) struct Moment {
    /// The virtual time.
    pub(super) now: Instant,
    /// The monotonic clock of the machine.
    pub(super) local: Instant,
    /// How long a tick has been due that the node has not had yet.
    pub(super) overdue: Duration,
    /// How late the tick came, if the event was one.
    pub(super) late: Duration,
    /// Whether the event was the first tick after a suspension of the machine, or after its clock was set.
    pub(super) has_clock_jumped: bool,
    /// The request that was answered or has failed, if that was the event.
    pub(super) answered: Option<RequestId>,
    /// Whether the event was that a connection was refused.
    pub(super) refused: bool,
}

/// A node at one moment.
#[derive(Debug)]
pub(super) struct Snapshot {
    /// What its own record says, and whether it has left.
    pub(super) own_version: Version,
    pub(super) own_status: Status,
    pub(super) own_url: Option<Url>,
    pub(super) has_left: bool,
    /// How much of its own sleep it has subtracted from the silence of others.
    pub(super) slept: Duration,
    pub(super) members: usize,
    pub(super) tombstones: usize,
    /// All other nodes in its table except those that left, in order of id.
    pub(super) rows: Vec<MemberRow>,
    /// The view by which it routes requests.
    pub(super) view: Arc<View>,
}

/// A member in the table of that node.
#[derive(Clone, Debug)]
pub(super) struct MemberRow {
    pub(super) id: NodeId,
    pub(super) url: Url,
    pub(super) version: Version,
    /// Whether its record is that of a current node, which counts rounds.
    pub(super) is_ours: bool,
    pub(super) status: Status,
    pub(super) confirmed: bool,
    /// When its version rose last, by the clock of the observer without its sleep. Set by the watch.
    pub(super) risen: Duration,
    /// Whether a version of this incarnation was forged when the observer took it. Set by the watch.
    pub(super) misled: bool,
}

impl Snapshot {
    pub(super) fn of(node: &Node) -> Self {
        let view = node.view();
        let own = view.me();
        Self {
            own_version: own.map(|own| own.record.version).unwrap_or_default(),
            own_status: own.map_or(Status::Alive, |own| own.status),
            own_url: own.map(|own| own.record.info.url.clone()),
            has_left: view.left,
            slept: node.slept(),
            members: node.rows() + 1,
            tombstones: node.remembered(),
            rows: view
                .members
                .iter()
                .filter(|seen| !seen.is_local)
                .map(MemberRow::of)
                .collect(),
            view,
        }
    }
}

/// Whether the request `exchange` of `node` is a direct probe.
pub(super) fn is_probe(node: &Node, exchange: RequestId) -> bool {
    let request = node.parts().pending.get(exchange);
    request.is_some_and(|request| matches!(request.purpose, Purpose::Probe(_)))
}

impl MemberRow {
    fn of(seen: &Member) -> Self {
        Self {
            id: seen.id().clone(),
            url: seen.url().clone(),
            version: seen.newest_record().version,
            is_ours: seen.record.ext.is_some(),
            status: seen.status,
            confirmed: seen.confirmed,
            risen: Duration::ZERO,
            misled: false,
        }
    }
}
