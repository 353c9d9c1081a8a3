//! Announcements: a node sends its changed record to the members without waiting for the next round.
//!
//! A record replaces all earlier ones, so a burst of changes needs few announcements. Each member has at most
//! one in flight, and gets the newest record when that one has ended. On a fast network this alone would still
//! send each change, so the changes of the program also have a rate limit. A drain and a withdrawn claim to
//! leadership are exempt from it, because other members must act on them at once.

use super::announcement_queue::AnnouncementQueue;
use crate::state_machine::gossip;
use crate::state_machine::membership_table::member::{MemberState, Verification};
use crate::state_machine::node::Node;
use crate::state_machine::node::pending::Purpose;
use crate::values::address::Url;
use crate::values::message::MeshRequest;

/// Members that are notified at once when this node changes or leaves.
pub(crate) const NOTIFIED_AT_ONCE: usize = 64;

impl Node {
    /// Sends the record of this node to up to [`NOTIFIED_AT_ONCE`] members, whatever the rate limit allows.
    pub(crate) fn notify_members(&mut self) {
        self.notify(|_| true);
    }

    /// Announces a change of the program. Programs often complete their record just after their start, so in a mass start, each
    /// newcomer would open a connection to each member. The extra gossip spreads the change instead.
    fn announce_change(&mut self) {
        if self.is_part_of_mass_start() {
            self.notify(|member| member.verification == Verification::Verified);
        } else {
            self.notify_members();
        }
    }

    fn notify(&mut self, is_suitable: impl Fn(&MemberState) -> bool) {
        self.announcements.has_change = false;
        for (_, url) in gossip::peers(&self.table, NOTIFIED_AT_ONCE, &mut self.rng, is_suitable) {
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
        if self.local.has_left() || self.table.present().next().is_none() {
            // The members get the last record with the leave, and the first one with the introduction.
            self.announcements = AnnouncementQueue::default();
            return;
        }
        if self.announcements.take_change(self.now) {
            self.announce_change();
        }
        for url in std::mem::take(&mut self.announcements.outdated) {
            if self.has_member_at(&url) {
                self.announce(url);
            }
        }
    }
}
