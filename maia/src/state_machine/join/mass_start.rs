//! A mass start: many nodes join within seconds.
//!
//! If each of them called all others, each would open as many connections as the mesh has members, and the handshakes would delay the
//! mesh. So a newcomer calls only a few members. All nodes make up for that with extra gossip, which goes to members that they have
//! called before, and therefore needs no new connection.

use crate::state_machine::gossip;
use crate::state_machine::membership_table::member::{MemberState, Verification};
use crate::state_machine::node::Node;
use crate::values::address::Url;
use crate::values::id::NodeId;
use crate::values::message::Status;
use crate::values::record::Version;
use std::time::Duration;

/// A mass start has more than so many new members.
const MAX_NEW_MEMBERS: usize = 8;
/// How long a member is new after its start.
const NEW_FOR: Duration = Duration::from_secs(10);

/// Random members that a newcomer introduces itself to, beside the oldest one.
const RANDOM_INTRODUCTIONS: usize = 2;

/// Both times are from the clock of the member, so a difference between the clocks of two machines does not matter.
fn is_new(version: Version) -> bool {
    let started = version.incarnation.unix_millis();
    Duration::from_millis(version.heartbeat.unix_millis().abs_diff(started)) < NEW_FOR
}

impl Node {
    pub(crate) fn is_mass_start(&self) -> bool {
        let alive = self.table.present().filter(|m| m.status == Status::Alive);
        alive.filter(|member| is_new(member.version())).count() > MAX_NEW_MEMBERS
    }

    /// Whether this node is one of the many that start.
    pub(crate) fn is_part_of_mass_start(&self) -> bool {
        self.now.since(self.started) < NEW_FOR && self.is_mass_start()
    }

    /// The members that a newcomer introduces itself to. The oldest one then knows all newcomers, also if their `seed` fails.
    pub(super) fn few_introductions(&mut self, seed: Option<&NodeId>) -> Vec<NodeId> {
        let is_suitable =
            |member: &MemberState| member.status == Status::Alive && Some(member.id()) != seed;
        let suitable = self.table.present().filter(|member| is_suitable(member));
        let oldest = suitable.min_by_key(|member| member.incarnation());
        let oldest = oldest.map(|member| member.id().clone());
        let random = gossip::peers(&self.table, RANDOM_INTRODUCTIONS, &mut self.rng, |member| {
            is_suitable(member) && Some(member.id()) != oldest.as_ref()
        });
        let random = random.into_iter().map(|(id, _)| id);
        oldest.into_iter().chain(random).collect()
    }

    /// Begins or extends the extra gossip after news in a mass start. It runs after each input.
    pub(crate) fn plan_extra_gossip(&mut self) {
        if self.extra_gossip.take_news() && self.is_mass_start() {
            self.extra_gossip.extend(self.now);
        }
    }

    /// Sends one digest, unless answers are late: further calls would then delay the mesh.
    pub(crate) fn gossip_extra(&mut self) {
        let waiting: Vec<&Url> = self.pending.gossiping().collect();
        let last = self.extra_gossip.peer.as_ref();
        if self.health.is_strained() || last.is_some_and(|url| waiting.contains(&url)) {
            return;
        }
        let mut connected = Vec::new();
        for member in self.table.with(Verification::Verified) {
            let answers = member.status == Status::Alive && member.failures == 0;
            if answers && self.takes_digests(member) && !waiting.contains(&member.url()) {
                connected.push(member.url());
            }
        }
        self.extra_gossip.peer = self.rng.sample(connected, 1).pop().cloned();
        if let Some(url) = self.extra_gossip.peer.clone() {
            self.send_digest(url);
        }
    }
}
