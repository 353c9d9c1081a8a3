//! The announcements that wait for a member or for the rate limit. `announcements.rs` sends them.

use crate::values::address::Url;
use crate::values::time::Instant;
use std::collections::BTreeSet;
use std::time::Duration;

/// Changes in a row that are announced without a pause. A program often sends a few commands together.
const BURST: u32 = 3;
/// The time between two announcements of further changes. Half of it would double the traffic of a burst.
const PAUSE: Duration = Duration::from_millis(250);

/// The announcements that have not been sent yet.
#[derive(Debug, Default)]
pub(crate) struct AnnouncementQueue {
    /// The members whose announcement in flight has an outdated record.
    pub(super) outdated: BTreeSet<Url>,
    /// Whether a change of the program waits for the rate limit.
    pub(super) has_change: bool,
    /// When the rate limit allows a whole burst again.
    refilled: Instant,
}

impl AnnouncementQueue {
    /// Notes a change that the program has made. It is announced as soon as the rate limit allows.
    pub(crate) fn add_change(&mut self) {
        self.has_change = true;
    }

    /// When the change that waits may be announced.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.has_change.then(|| self.refilled - (BURST - 1) * PAUSE)
    }

    /// Whether a change waits and may be announced at `now`. If so, it counts towards the rate limit.
    pub(super) fn take_change(&mut self, now: Instant) -> bool {
        if self.deadline().is_none_or(|due| now < due) {
            return false;
        }
        self.has_change = false;
        self.refilled = self.refilled.max(now) + PAUSE;
        true
    }
}
