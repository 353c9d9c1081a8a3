//! When a new view is published.

use crate::values::time::Instant;

/// The views that this node has published.
#[derive(Debug)]
pub(crate) struct Publication {
    /// Their number.
    version: u64,
    /// When the newest one was published.
    time: Instant,
    is_due: bool,
}

impl Publication {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            version: 1,
            time: now,
            is_due: true,
        }
    }

    /// Publishes a new view after this input: membership, a status or the leader has changed, or a round has begun. Heartbeats and
    /// loads of others wait for the next round.
    pub(crate) fn changed(&mut self) {
        self.is_due = true;
    }

    pub(crate) fn changed_if(&mut self, has_changed: bool) {
        self.is_due |= has_changed;
    }

    pub(crate) fn is_due(&self) -> bool {
        self.is_due
    }

    /// Begins a new version if one is due.
    pub(crate) fn begin(&mut self, now: Instant) -> bool {
        let was_due = std::mem::take(&mut self.is_due);
        if was_due {
            self.version += 1;
            self.time = now;
        }
        was_due
    }

    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    pub(crate) fn time(&self) -> Instant {
        self.time
    }
}
