//! When the extra gossip of a mass start is due. `mass_start.rs` sends it.

use crate::values::address::Url;
use crate::values::time::Instant;
use std::time::Duration;

/// The time between two extra exchanges.
const INTERVAL: Duration = Duration::from_millis(300);
/// How long they continue after the last news. One exchange without news proves little: that member may know less than this node.
const AFTER_NEWS: Duration = Duration::from_secs(2);

/// The exchanges of digests between the rounds.
#[derive(Debug, Default)]
pub(crate) struct ExtraGossip {
    /// Whether the current input has added or changed a member.
    has_news: bool,
    due: Option<Instant>,
    end: Instant,
    /// The address of the last exchange.
    pub(super) peer: Option<Url>,
}

impl ExtraGossip {
    /// Notes that a member has joined, or that its record has changed.
    pub(crate) fn note_news(&mut self) {
        self.has_news = true;
    }

    pub(super) fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }

    /// Begins the exchanges, or lets them last longer.
    pub(super) fn extend(&mut self, now: Instant) {
        self.end = now + AFTER_NEWS;
        self.due.get_or_insert(now + INTERVAL);
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.due
    }

    /// Whether an exchange is due at `now`. If so, the next one is planned.
    pub(crate) fn take_turn(&mut self, now: Instant) -> bool {
        if self.due.is_none_or(|due| now < due) {
            return false;
        }
        let next = now + INTERVAL;
        self.due = (next <= self.end).then_some(next);
        true
    }
}
