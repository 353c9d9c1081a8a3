//! What a node remembers of the calls of other nodes, for `reachability.rs`.

use crate::values::time::Instant;
use std::time::Duration;

#[derive(Debug, Default)]
pub(super) struct IncomingCalls {
    /// When the last one arrived.
    pub(super) last: Option<Instant>,
    /// The time of the gossip rounds since then, so a pause of this node does not count.
    pub(super) silence: Duration,
    /// Whether this node has reported since then that no member reaches it.
    pub(super) are_overdue: bool,
}
