//! The permission to act as the leader.

use crate::values::time::{Instant, UnixTime};

/// The permission of a node to act as the leader for a limited time: see [`View::lease`](crate::View::lease).
///
/// The node renews the lease for as long as it leads. A view can be old, for example after the machine was suspended, so
/// call [`Lease::is_valid_at`] before each action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    pub(crate) term: u64,
    pub(crate) expires: Instant,
    /// The same moment as a time of day, because the monotonic clock stops while a machine is suspended.
    pub(crate) expires_wall: UnixTime,
}

impl Lease {
    /// The number of this leadership, which a store can use as a fencing token. It stays the same when the lease is renewed.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Whether the lease is still valid. `now` and `wall` are the current times of the node's [`Clock`](crate::Clock).
    pub fn is_valid_at(&self, now: Instant, wall: UnixTime) -> bool {
        now < self.expires && wall < self.expires_wall
    }
}
