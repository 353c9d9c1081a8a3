//! Announcements: a node sends its changed record to the members without waiting for the next round.
//!
//! A record replaces all earlier ones, so a burst of changes needs few announcements. Each member has at most
//! one in flight, and gets the newest record when that one has ended. On a fast network this alone would still
//! send each change, so the changes of the program also have a rate limit. A drain and a withdrawn claim to
//! leadership are exempt from it, because other members must act on them at once.

use crate::address::Url;
use crate::gossip;
use crate::message::MeshRequest;
use crate::node::Node;
use crate::node::pending::Purpose;
use crate::time::Instant;
use std::collections::BTreeSet;
use std::time::Duration;

/// Members that are notified at once when this node changes or leaves.
pub(crate) const NOTIFIED_AT_ONCE: usize = 64;

/// Changes in a row that are announced without a pause. A program often sends a few commands together.
const BURST: u32 = 3;
/// The time between two announcements of further changes. Half of it would double the traffic of a burst.
const PAUSE: Duration = Duration::from_millis(250);

/// The announcements that have not been sent yet.
#[derive(Debug, Default)]
pub(crate) struct Announcements {
    /// The members whose announcement in flight has an outdated record.
    outdated: BTreeSet<Url>,
    /// Whether a change of the program waits for the rate limit.
    has_change: bool,
    /// When the rate limit allows a whole burst again.
    refilled: Instant,
}

impl Announcements {
    /// Notes a change that the program has made. It is announced as soon as the rate limit allows.
    pub(crate) fn add_change(&mut self) {
        self.has_change = true;
    }

    /// When the change that waits may be announced.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.has_change.then(|| self.refilled - (BURST - 1) * PAUSE)
    }

    /// Whether a change waits and may be announced at `now`. If so, it counts towards the rate limit.
    fn take_change(&mut self, now: Instant) -> bool {
        if self.deadline().is_none_or(|due| now < due) {
            return false;
        }
        self.has_change = false;
        self.refilled = self.refilled.max(now) + PAUSE;
        true
    }
}

impl Node {
    /// Sends the record of this node to up to [`NOTIFIED_AT_ONCE`] members, whatever the rate limit allows.
    pub(crate) fn notify_members(&mut self) {
        self.announcements.has_change = false;
        for (_, url) in gossip::peers(&self.table, NOTIFIED_AT_ONCE, &mut self.rng, |_| true) {
            self.announce(url);
        }
    }

    /// Sends the record of this node to a member, after the announcement that is in flight to it.
    pub(crate) fn announce(&mut self, url: Url) {
        if self.pending.is_announcing_to(&url) {
            self.announcements.outdated.insert(url);
            return;
        }
        self.announcements.outdated.remove(&url);
        let entry = self.own_entry();
        let request = MeshRequest::Heartbeat { entry, ask: None };
        self.send(url, request, Purpose::Announce);
    }

    /// Sends the announcements that need not wait any longer. It runs after each input.
    pub(crate) fn continue_announcements(&mut self) {
        if self.local.has_left() {
            // The members get the last record with the leave.
            self.announcements = Announcements::default();
            return;
        }
        if self.announcements.take_change(self.now) {
            self.notify_members();
        }
        for url in std::mem::take(&mut self.announcements.outdated) {
            if self.has_member_at(&url) {
                self.announce(url);
            }
        }
    }
}
