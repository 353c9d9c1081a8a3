//! The exchange of digests: two nodes compare what they know in a few bytes, and send each other only the records that
//! differ.
//!
//! A node sends a [`Digest`] of its members. If the other node has the same records, it answers with its own digest,
//! and both have the newest heartbeats. If not, it answers with a list of hashes, and the first node sends a push-pull
//! request: the records that the other one lacks, and the hashes of those that it lacks itself.

use crate::state_machine::gossip;
use crate::state_machine::membership_table::member::MemberState;
use crate::state_machine::merge::{Evidence, MAX_WANTED};
use crate::state_machine::node::Node;
use crate::state_machine::node::pending::Purpose;
use crate::values::address::Url;
use crate::values::message::{
    Caller, Digest, DigestEntry, DigestReply, MemberList, MemberUpdate, MeshRejection, MeshRequest,
    Reply, RequestError, Status,
};
use crate::values::record::id_hash;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Load reports in one digest.
const MAX_LOADS: usize = 64;
/// In how many digests each node repeats a load report that is new to it.
const LOAD_REPEATS: u8 = 6;
/// A load that does not change is reported again after so many heartbeat intervals, for nodes that missed the last
/// report.
const LOAD_REPORTED_AGAIN: u32 = 48;
/// A heartbeat in a request is ignored if it is further ahead of the last one.
const LONGEST_LEAP: Duration = Duration::from_secs(60 * 60);
/// How long a node that rejected a digest gets complete records instead.
const WITHOUT_DIGESTS: Duration = Duration::from_secs(60);

impl Node {
    /// Whether `member` understands digests, as far as is known.
    pub(crate) fn takes_digests(&self, member: &MemberState) -> bool {
        member.is_current() && member.counts_rounds() && self.now >= member.no_digests_until
    }

    /// A hash of all records that this node has. Two nodes with the same hash have the same members, apart from
    /// heartbeats and loads.
    pub fn fingerprint(&self) -> u64 {
        let members = self.table.present().map(MemberState::fingerprint);
        members.fold(self.local.fingerprint(), u64::wrapping_add)
    }

    pub(crate) fn send_digest(&mut self, url: Url) {
        let request = MeshRequest::Digest(self.digest());
        self.send(url, request, Purpose::Digest);
    }

    /// Adds the load of this node to the next digests, if that is due.
    pub(crate) fn report_load(&mut self) {
        let again = self.config.heartbeat_interval * LOAD_REPORTED_AGAIN;
        let rounds = again.as_nanos() / self.local.interval().as_nanos();
        self.local
            .report_load(u64::try_from(rounds).unwrap_or(u64::MAX), LOAD_REPEATS);
    }

    fn digest(&mut self) -> Digest {
        let mut digest = Digest {
            fingerprint: self.fingerprint(),
            ..Digest::default()
        };
        let members = self.table.in_digest_order(self.local.id());
        for (place, member) in (0..).zip(members) {
            let Some(member) = member else {
                digest.rounds.push(self.local.round());
                if self.local.load_repeats > 0 {
                    self.local.load_repeats -= 1;
                    digest.loads.push((place, self.local.reported_load));
                }
                continue;
            };
            if member.counts_rounds() {
                digest.rounds.push(member.round());
            } else {
                // This value is not used. The neighbour's value takes the fewest bits.
                let neighbour = digest.rounds.last().copied().unwrap_or(0);
                digest.rounds.push(neighbour);
                digest
                    .legacy_heartbeats
                    .push((place, member.version().heartbeat));
            }
            if member.load_repeats > 0 && digest.loads.len() < MAX_LOADS {
                member.load_repeats -= 1;
                digest.loads.push((place, member.load()));
            }
        }
        digest
    }

    pub(crate) fn receive_digest(&mut self, caller: &Caller, digest: &Digest) -> Reply {
        let known = caller.id.as_ref().and_then(|id| self.table.get(id));
        let same = known.is_some_and(MemberState::is_present) && self.holds_the_same(digest);
        Reply::Digest(if same {
            self.merge_digest(digest, Evidence::Pushed);
            DigestReply::Same(self.digest())
        } else {
            DigestReply::Other(self.digest_entries())
        })
    }

    fn holds_the_same(&self, digest: &Digest) -> bool {
        digest.fingerprint == self.fingerprint()
            && digest.rounds.len() == self.table.present().count() + 1
    }

    fn digest_entries(&self) -> Vec<DigestEntry> {
        let own = DigestEntry {
            id_hash: id_hash(self.local.id()),
            fingerprint: self.local.fingerprint() as u32,
            round: self.local.round(),
        };
        let members = self.table.present().map(|member| DigestEntry {
            id_hash: id_hash(member.id()),
            fingerprint: member.fingerprint() as u32,
            round: member.round(),
        });
        std::iter::once(own).chain(members).collect()
    }

    /// Merges the heartbeats and loads of a node that has the same records.
    fn merge_digest(&mut self, digest: &Digest, evidence: Evidence) {
        self.health.set_listed();
        let detector_time = self.detector.time(self.now);
        let longest_leap = match evidence {
            Evidence::Pushed => LONGEST_LEAP,
            Evidence::Fetched | Evidence::Owner => Duration::MAX,
        };
        let mut members = self.table.in_digest_order(self.local.id());
        let mut heard = Vec::new();
        let mut own_round = 0;
        for (member, round) in members.iter_mut().zip(&digest.rounds) {
            match member {
                None => own_round = *round,
                Some(member) => {
                    let is_newer = member.heard_round(*round, detector_time, longest_leap);
                    if is_newer && member.status != Status::Alive {
                        heard.push(member.id().clone());
                    }
                }
            }
        }
        for (place, heartbeat) in &digest.legacy_heartbeats {
            if let Some(Some(member)) = members.get_mut(*place as usize)
                && member.heard_heartbeat(*heartbeat, detector_time, longest_leap)
            {
                heard.push(member.id().clone());
            }
        }
        for (place, report) in &digest.loads {
            if let Some(Some(member)) = members.get_mut(*place as usize)
                && member.heard_load(report)
            {
                member.load_repeats = LOAD_REPEATS;
            }
        }
        for id in heard {
            self.mark_alive(&id);
        }
        if own_round > self.local.round() {
            self.refute(&self.local.record_ahead());
        }
    }

    /// Handles the answer to a digest. `trusted` says whether it came from a confirmed member.
    pub(crate) fn take_digest_reply(&mut self, from: &Url, reply: &DigestReply, trusted: bool) {
        match reply {
            _ if !trusted => self.send_records(from.clone()),
            // The records of this node may have changed since it sent its own digest.
            DigestReply::Same(digest) if self.holds_the_same(digest) => {
                self.merge_digest(digest, Evidence::Fetched);
            }
            DigestReply::Same(_) => {}
            DigestReply::Other(entries) => self.push_pull(from, entries),
        }
    }

    /// Compares the entries of another node with the members of this one. Merges the heartbeats of records that both
    /// have, sends the records that the other node lacks, and requests those that this node lacks.
    fn push_pull(&mut self, from: &Url, entries: &[DigestEntry]) {
        let detector_time = self.detector.time(self.now);
        let mut theirs: BTreeMap<u32, &DigestEntry> =
            entries.iter().map(|entry| (entry.id_hash, entry)).collect();
        let own = theirs.remove(&id_hash(self.local.id()));
        let knows_this_node =
            own.is_some_and(|entry| entry.fingerprint == self.local.fingerprint() as u32);
        let (mut lacking, mut newer) = (Vec::new(), Vec::new());
        for member in self.table.iter().filter(|member| member.is_confirmed()) {
            let hash = id_hash(member.id());
            match theirs.get(&hash) {
                Some(entry) if entry.fingerprint == member.fingerprint() as u32 => {
                    // A heartbeat of the incarnation that left does not bring the member back.
                    if member.status != Status::Left && entry.round > member.round() {
                        newer.push((member.id().clone(), entry.round));
                    }
                    theirs.remove(&hash);
                }
                None if member.status != Status::Alive => {}
                _ => lacking.push(member.to_update(self.leadership.leader())),
            }
        }
        for (id, round) in newer {
            let heard =
                |member: &mut MemberState| member.heard_round(round, detector_time, Duration::MAX);
            if self.table.update(&id, heard) == Some(true) {
                self.mark_alive(&id);
            }
        }
        self.tombstones.remove_outdated(&mut theirs);
        let wanted: Vec<u32> = theirs.into_keys().collect();
        // If not all fit into a message, a random part does, so that other nodes provide other parts.
        let wanted = self.rng.sample(wanted, MAX_WANTED);
        let entries = self.message_to(None, lacking);
        if entries.len() > 1 || !wanted.is_empty() || !knows_this_node {
            let table = entries.into();
            let request = MeshRequest::Reconcile { table, wanted };
            self.send(from.clone(), request, Purpose::Gossip);
        }
    }

    pub(crate) fn receive_push_pull(
        &mut self,
        caller: &Caller,
        table: &MemberList,
        wanted: &[u32],
    ) -> Result<Reply, MeshRejection> {
        self.check_invalid(table)?;
        self.check_sender_of_list(caller, &table.entries)?;
        self.merge_pushed(caller, &table.entries);
        let wanted: BTreeSet<u32> = wanted.iter().copied().collect();
        let pushed: BTreeSet<_> = table.entries.iter().map(|entry| &entry.record.id).collect();
        let is_wanted = |member: &&MemberState| {
            pushed.contains(&member.id()) || wanted.contains(&id_hash(member.id()))
        };
        let members = self.table.iter().filter(|m| gossip::is_gossiped(m));
        let updates: Vec<MemberUpdate> = members
            .filter(is_wanted)
            .map(|member| member.to_update(self.leadership.leader()))
            .collect();
        let entries = self.message_to(caller.id.as_ref(), updates);
        Ok(Reply::Gossip(entries.into()))
    }

    /// Sends complete records to a node that does not understand digests.
    pub(crate) fn digest_rejected(&mut self, url: &Url, failure: &RequestError) {
        if !matches!(
            failure,
            RequestError::Unusable(_) | RequestError::Rejected { .. }
        ) {
            return;
        }
        if let Some(id) = self.table.at(url).map(|member| member.id().clone()) {
            let until = self.now + WITHOUT_DIGESTS;
            self.table
                .update(&id, |member| member.no_digests_until = until);
            self.send_records(url.clone());
        }
    }
}
