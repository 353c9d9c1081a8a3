//! Gossip: in each round, a node exchanges what it knows with a few random members.
//!
//! (Demers et al., “Epidemic Algorithms for Replicated Database Maintenance”, 1987: push-pull anti-entropy.) Current nodes
//! exchange digests (`gossip/sync.rs`); 0.40 nodes get complete records.

pub(crate) mod announcement_queue;
pub(crate) mod announcements;
pub(crate) mod sync;

use crate::state_machine::membership_table::MembershipTable;
use crate::state_machine::membership_table::member::MemberState;
use crate::state_machine::node::Node;
use crate::state_machine::node::pending::Purpose;
use crate::values::address::Url;
use crate::values::id::NodeId;
use crate::values::message::{
    Caller, MemberList, MemberUpdate, MeshRejection, MeshRequest, Reply, Status,
};
use crate::values::record::Record;
use crate::values::rng::Rng;
use crate::values::time::Instant;
use std::time::Duration;

/// Up to `count` random members that are part of the mesh and for which `is_suitable` is true, with their addresses.
pub(crate) fn peers(
    table: &MembershipTable,
    count: usize,
    rng: &mut Rng,
    is_suitable: impl Fn(&MemberState) -> bool,
) -> Vec<(NodeId, Url)> {
    let suitable = table.present().filter(|member| is_suitable(member));
    let drawn = rng.sample(suitable.collect(), count);
    let drawn = drawn.into_iter();
    drawn
        .map(|member| (member.id().clone(), member.url().clone()))
        .collect()
}

/// Whether gossip contains this member. Dead members are left out; members that left are not, so that all nodes learn
/// it.
pub(crate) fn is_gossiped(member: &MemberState) -> bool {
    let has_left = member.status == Status::Left && member.has_left();
    member.is_present() || member.is_confirmed() && has_left
}

/// The members that operators and new nodes get: all confirmed ones except those that left.
pub(crate) fn shown(table: &MembershipTable, leader: Option<&NodeId>) -> Vec<MemberUpdate> {
    let is_shown = |member: &&MemberState| member.is_confirmed() && member.status != Status::Left;
    let shown = table.iter().filter(is_shown);
    shown.map(|member| member.to_update(leader)).collect()
}

impl Node {
    /// One gossip round.
    pub(crate) fn round(&mut self) {
        self.next_round = next_after(self.next_round, self.local.interval(), self.now);
        self.local.begin_round(self.now, self.next_round);
        self.align_rounds(0);
        self.report_load();
        self.publication.changed();
        self.table.election_due = true;
        self.probes.begin_round();
        let called = self
            .table
            .iter()
            .filter(|member| matches!(member.status, Status::Alive | Status::Suspect));
        self.health.set_members(called.count());
        self.tombstones.prune(self.now, &self.config.limits);
        self.claims.prune(self.now);
        self.forget_published();
        self.review_members();
        self.rejections.begin_round(&self.config);
        self.gossip();
        self.find_lost();
        self.probe_unverified();
        self.check_silence();
        self.check_quorum();
        self.check_reachability();
    }

    /// Continues `behind` rounds before the highest round number in the mesh. If all numbers are close together, digests are
    /// short, and a number shows the age of a heartbeat.
    pub(crate) fn align_rounds(&mut self, behind: u64) {
        let alive = self.table.present().filter(|m| m.status == Status::Alive);
        let in_step = alive.filter(|member| self.has_same_interval(member));
        if let Some(highest) = in_step.map(MemberState::round).max() {
            self.local.align_rounds(highest.saturating_sub(behind));
        }
    }

    /// Whether `member` counts its rounds as fast as this node. To follow a faster one, this node would change its record in each round.
    fn has_same_interval(&self, member: &MemberState) -> bool {
        let rounds = member.stated().rounds();
        rounds.is_some_and(|rounds| rounds.interval() == self.local.interval())
    }

    /// Exchanges digests or records with `gossip_fanout` members, except those whose last answer is still outstanding.
    pub(crate) fn gossip(&mut self) {
        let waiting: Vec<Url> = self.pending.gossiping().cloned().collect();
        let fanout = self.health.fanout(self.config.gossip_fanout, waiting.len());
        let drawn = fanout.saturating_add(waiting.len());
        let peers = peers(&self.table, drawn, &mut self.rng, |_| true);
        let free = peers.into_iter().filter(|(_, url)| !waiting.contains(url));
        for (id, url) in free.take(fanout) {
            let member = self.table.get(&id);
            if member.is_some_and(|member| self.takes_digests(member)) {
                self.send_digest(url);
            } else {
                self.send_records(url);
            }
        }
    }

    /// Sends the records of all members.
    pub(crate) fn send_records(&mut self, url: Url) {
        let entries = self.message_to(None, self.gossip_entries());
        self.send(url, MeshRequest::Gossip(entries.into()), Purpose::Gossip);
    }

    fn gossip_entries(&self) -> Vec<MemberUpdate> {
        let members = self.table.iter().filter(|m| is_gossiped(m));
        members
            .map(|member| member.to_update(self.leadership.leader()))
            .collect()
    }

    /// Contacts the missing seeds, and two addresses at which dead members may be back. Without this, a partition that lasts longer than
    /// `forget_after` would never heal.
    fn find_lost(&mut self) {
        let mut urls = self.seeds_to_contact();
        // Gossip already reaches an address that another member has now.
        let occupied = self.table.present().map(MemberState::url);
        urls.extend(self.tombstones.to_contact(occupied, &mut self.rng));
        for url in urls {
            let recipient = self.expected_at(&url);
            self.call_lost(url, recipient);
        }
    }

    /// Calls a node that a member reports as alive with `record`, although its tombstone says that it has left. Only that node can
    /// refute a forged leave, and it does not call this one if it holds a forged leave of this node too.
    pub(crate) fn call_if_not_left(&mut self, record: &Record) {
        let url = &record.info.url;
        let is_free =
            !url.is_unspecified() && *url != self.local.record.info.url && !self.has_member_at(url);
        if is_free && !record.has_left() && self.tombstones.states_leave(&record.id) {
            self.call_lost(url.clone(), Some(record.id.clone()));
        }
    }

    fn call_lost(&mut self, url: Url, recipient: Option<NodeId>) {
        if !self.pending.gossiping().any(|to| *to == url) {
            // Usually no node is there. If one is, it answers a single record with all of its own.
            let request = MeshRequest::Gossip(vec![self.own_entry()].into());
            let timeout = self.config.exchange_timeout;
            self.send_to(recipient, timeout, url, request, Purpose::FindLost);
        }
    }

    pub(crate) fn receive_gossip(
        &mut self,
        caller: &Caller,
        list: &MemberList,
    ) -> Result<Reply, MeshRejection> {
        self.check_invalid(list)?;
        self.check_sender_of_list(caller, &list.entries)?;
        let only = list.entries.first().filter(|_| list.entries.len() == 1);
        match only.filter(|_| list.invalid.is_empty()) {
            Some(entry) => self.merge_caller(caller, entry)?,
            None => self.merge_pushed(caller, &list.entries),
        }
        let sender = caller.id.as_ref().or(only.map(|entry| &entry.record.id));
        let entries = self.message_to(sender, self.gossip_entries());
        Ok(Reply::Gossip(entries.into()))
    }
}

/// The next time of a periodic task. The rhythm stays the same after a delay, so that heartbeats come at even
/// intervals.
pub(crate) fn next_after(due: Instant, interval: Duration, now: Instant) -> Instant {
    let missed = now.since(due).as_nanos() / interval.as_nanos().max(1);
    due + interval.saturating_mul(u32::try_from(missed + 1).unwrap_or(u32::MAX))
}
