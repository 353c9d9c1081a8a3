//! What delays a request before it is sent: the lookup of a name, and the handshakes of a new connection.
//!
//! This follows `HttpTransport`. The addresses of a name are kept, a connection is kept even if its first request has timed out, and a
//! request without a recipient has a connection of its own.

use super::network::Network;
use crate::values::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long an unused connection stays open.
const IDLE_TIMEOUT: Duration = Duration::from_secs(50);

/// The names and connections of one process, by the machine that they lead to.
#[derive(Debug, Default)]
pub(super) struct Connections {
    /// When the first lookup ends.
    resolved: BTreeMap<usize, Instant>,
    /// When the connection is open, and when it was last used.
    open: BTreeMap<usize, (Instant, Instant)>,
}

impl Connections {
    /// When a request to the machine `to` leaves, if the process sends it at `now`.
    pub(super) fn departure(
        &mut self,
        to: usize,
        is_kept: bool,
        network: &Network,
        now: Instant,
    ) -> Instant {
        if network.lookup.is_zero() && network.handshakes == 0 {
            return now;
        }
        let resolved = now.max(*self.resolved.entry(to).or_insert(now + network.lookup));
        let opened =
            resolved + (network.delay_at_least + network.delay_at_most) * network.handshakes;
        if !is_kept {
            return opened;
        }
        let kept = self
            .open
            .get(&to)
            .filter(|(_, used)| now.since(*used) < IDLE_TIMEOUT);
        let opened = kept.map_or(opened, |(opened, _)| *opened);
        self.open.insert(to, (opened, now));
        now.max(opened)
    }
}
