//! Joining the mesh: the seeds, the attempts, and the introductions that follow.
//!
//! A node sends a join request to all its seeds at once, and tries again until one answers with the members it knows. It then
//! introduces itself to some of them. A seed is one address here; the driver of the node resolves names. A seed at which the
//! node itself answers is contacted again only if it is not the node's own address.

pub(crate) mod extra_gossip;
pub(crate) mod former;
mod mass_start;
pub(crate) mod progress;
mod recall;

use crate::state_machine::gossip;
use crate::state_machine::membership_table::member::MemberState;
use crate::state_machine::node::Node;
use crate::state_machine::node::pending::Purpose;
use crate::values::address::Url;
use crate::values::event::Event;
use crate::values::id::NodeId;
use crate::values::message::{
    Caller, MemberUpdate, MeshRejection, MeshRequest, Reply, RequestError,
};
use crate::values::seed_failure::{FailedAttempt, SeedFailure};
use crate::values::time::Instant;
use std::time::Duration;

/// Members that a new node introduces itself to, except in a mass start, and how many at a time.
const INTRODUCTIONS: usize = 64;
const INTRODUCTIONS_AT_ONCE: usize = 8;

/// Missing seeds and missing former members that are called in one round. There may be many former members, and most of them are off.
const SEEDS_A_ROUND: usize = 8;
const FORMER_A_ROUND: usize = 2;

impl Node {
    /// Replaces the seeds. A node that has not joined tries new ones at once.
    pub(crate) fn take_seeds(&mut self, urls: Vec<Url>) {
        self.join.replace_seeds(urls, self.now);
        self.publication.changed();
    }

    /// Handles an answer of this node to itself: `url` is its own address.
    pub(crate) fn found_itself(&mut self, url: &Url) {
        self.tombstones.remove_at(url);
        self.publication.changed();
        if self.join.found_itself(url) {
            self.report(Event::SelfAddress(url.clone()));
        }
    }

    /// The seeds and former members to call in this round, because a lost part of the mesh may be there. None before this node has joined.
    pub(crate) fn seeds_to_contact(&mut self) -> Vec<Url> {
        if !self.join.has_joined() {
            return Vec::new();
        }
        let is_present = |id: &NodeId| self.table.get(id).is_some_and(MemberState::is_present);
        let (seeds, mut former) = (
            self.join.missing_seeds(is_present),
            self.join.former.missing(is_present),
        );
        former.retain(|url| *url != self.local.record.info.url && !self.has_member_at(url));
        let shared = self.shared_seeds();
        let mut urls = self.rng.sample(seeds, SEEDS_A_ROUND);
        urls.extend(self.rng.sample(former, FORMER_A_ROUND));
        urls.extend(self.rng.sample(shared, 1));
        urls
    }

    /// The seeds that are no address of the node that answered there, in one of `n + 1` rounds for `n` members. Behind a load
    /// balancer, another node may answer the next time, and its part of the mesh may not know this one yet.
    ///
    /// A node that is alone waits for a random round too: a load balancer that takes its nodes in turn could otherwise lead
    /// each of them to itself, round after round.
    fn shared_seeds(&mut self) -> Vec<Url> {
        let address_of = |id: &NodeId| self.table.get(id).map(MemberState::url);
        let shared = self
            .join
            .shared_seeds(&self.local.record.info.url, address_of);
        let others = self.table.present().count();
        match !shared.is_empty() && self.rng.below(others + 2) == 0 {
            true => shared,
            false => Vec::new(),
        }
    }

    /// The next attempt, if this node has not joined and waits for no answer.
    pub(crate) fn next_join(&self) -> Option<Instant> {
        let due = self.join.deadline();
        due.filter(|_| !self.pending.is_joining())
    }

    /// Calls every seed and every former member. If none has answered for a while, a member that has found this node first is as good.
    pub(crate) fn try_to_join(&mut self) {
        let interval = self.config.gossip_interval;
        let fraction = self.rng.fraction();
        let mut urls = self.join.begin_attempt(self.now, interval, fraction);
        if self.join.has_silent_seeds() {
            let known = gossip::peers(&self.table, 1, &mut self.rng, |_| true);
            let known = known.into_iter().map(|(_, url)| url);
            urls.extend(known.filter(|url| !self.join.is_seed(url)));
        }
        for url in urls {
            let request = MeshRequest::Join(self.own_entry());
            self.send_within(self.join_timeout(), url, request, Purpose::Join);
        }
        self.recall_members();
    }

    /// Each request to join needs a new connection. With TLS, it takes three round trips instead of one.
    fn join_timeout(&self) -> Duration {
        2 * self.config.exchange_timeout
    }

    /// Answers a node that joins, with as many members as fit into a message. The node learns the others by gossip.
    pub(crate) fn receive_join(
        &mut self,
        caller: &Caller,
        entry: &MemberUpdate,
    ) -> Result<Reply, MeshRejection> {
        self.merge_caller(caller, entry)?;
        let members = gossip::shown(&self.table, self.leadership.leader());
        let entries = self.message_to(Some(&entry.record.id), members);
        Ok(self.state_of(entries))
    }

    /// Whether the merge policy admits `speaker`, which has answered at `seed`. If not, the attempt to join has failed.
    pub(crate) fn admits_seed(
        &mut self,
        seed: &Url,
        speaker: Option<&NodeId>,
        entries: &[MemberUpdate],
    ) -> bool {
        let mut records = entries.iter().map(|entry| &entry.record);
        let own = records.find(|record| Some(&record.id) == speaker);
        let Some(rejected) = own.filter(|record| !self.admits(record)) else {
            return true;
        };
        let failure = self.admission.rejection("this node", rejected);
        self.report_seed_failure(seed, SeedFailure::NotAdmitted, failure);
        false
    }

    /// Handles the answer of a seed to a join request.
    pub(crate) fn joined_through(
        &mut self,
        seed: &Url,
        speaker: Option<&NodeId>,
        entries: &[MemberUpdate],
    ) {
        if self.join.complete() {
            self.report(Event::JoinedThrough(seed.clone()));
        }
        // With its first round number, the record of this node would seem stale to others. Its next round begins soon.
        let round = self.local.round();
        self.align_rounds(1);
        let member = speaker.and_then(|id| self.table.get(id));
        if let Some(member) = member.filter(|_| self.local.round() != round) {
            self.announce(member.url().clone());
        }
        let others = self.introductions(speaker, entries);
        // After a round, gossip has told most of them. If many nodes start on a busy machine, further introductions only delay it.
        let time = self
            .config
            .gossip_interval
            .max(self.config.exchange_timeout);
        self.join
            .begin_introductions(others.into_iter(), self.now + time);
        self.publication.changed();
    }

    /// The members that this node introduces itself to, after `seed` has answered with `entries`.
    fn introductions(&mut self, seed: Option<&NodeId>, entries: &[MemberUpdate]) -> Vec<NodeId> {
        if self.is_mass_start() {
            return self.few_introductions(seed);
        }
        // Few nodes know the latest members, so those come first.
        let mut others: Vec<&MemberUpdate> = entries
            .iter()
            .filter(|entry| Some(&entry.record.id) != seed)
            .filter(|entry| entry.record.id != *self.local.id())
            .collect();
        others.sort_by_key(|entry| std::cmp::Reverse(entry.record.version.incarnation));
        let others = others.into_iter().take(INTRODUCTIONS);
        others.map(|entry| entry.record.id.clone()).collect()
    }

    /// Sends as many of the introductions as may be in flight.
    pub(crate) fn continue_introductions(&mut self) {
        while let Some(id) = self.join.next_introduction(self.now).cloned() {
            if let Some(url) = self.table.get(&id).map(|member| member.url().clone())
                && !self.probe_at(url, Some(&id), INTRODUCTIONS_AT_ONCE)
            {
                return;
            }
            self.join.end_introduction();
        }
    }

    /// Notes why a seed did not let this node join.
    pub(crate) fn seed_failed(&mut self, url: &Url, failure: &RequestError) {
        let text = match failure {
            RequestError::OtherMesh(other) => format!(
                "it belongs to the mesh {other}, and this node to {}",
                self.config.mesh
            ),
            RequestError::TimedOut => {
                format!("{failure} (it is off, or its link needs a longer exchange_timeout)")
            }
            other => other.to_string(),
        };
        self.report_seed_failure(url, SeedFailure::from_error(failure), text);
    }

    fn report_seed_failure(&mut self, url: &Url, cause: SeedFailure, text: String) {
        let failed = FailedAttempt { cause, text };
        if self.join.has_failed(url, &failed) {
            self.publication.changed();
            self.report(Event::SeedFailed {
                seed: url.clone(),
                failure: failed.text,
            });
        }
    }
}
