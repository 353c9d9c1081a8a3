//! Tombstones: the last records of members that died or left.
//!
//! They keep outdated gossip from bringing these members back, and they keep the addresses at which a lost member may
//! return. After a partition that lasts longer than `forget_after`, neither side has the other one in its table. It
//! heals because each round contacts a few of these addresses.

use crate::values::address::Url;
use crate::values::config::Limits;
use crate::values::id::NodeId;
use crate::values::message::DigestEntry;
use crate::values::record::{Record, id_hash};
use crate::values::rng::Rng;
use crate::values::time::Instant;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How many of the latest dead members are the most likely to return.
const LATEST: usize = 16;

#[derive(Clone, Debug)]
pub(crate) struct Tombstone {
    record: Arc<Record>,
    /// The address of the member.
    url: Url,
    /// Whether it left, or its address belongs to another node now. It is not contacted again.
    left: bool,
    /// Whether its address is not contacted again, although the member itself may return.
    is_forgotten: bool,
    since: Instant,
    /// When another node mentioned it last.
    mentioned: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct Tombstones {
    pub(crate) entries: BTreeMap<NodeId, Tombstone>,
}

impl Tombstones {
    /// Adds the tombstone of a member that was at `url`, and died or left.
    pub(crate) fn add(
        &mut self,
        record: Arc<Record>,
        url: Url,
        left: bool,
        now: Instant,
        limits: &Limits,
    ) {
        let id = record.id.clone();
        let tombstone = Tombstone {
            record,
            url,
            left,
            is_forgotten: false,
            since: now,
            mentioned: now,
        };
        self.entries.insert(id, tombstone);
        if self.entries.len() > limits.remembered {
            let oldest = self.entries.iter().min_by_key(|(_, one)| one.mentioned);
            let oldest = oldest.map(|(id, _)| id.clone());
            oldest.and_then(|id| self.entries.remove(&id));
        }
    }

    /// Removes the tombstone of a member that is back.
    pub(crate) fn remove(&mut self, id: &NodeId) {
        self.entries.remove(id);
    }

    /// Removes the tombstones at an address that is this node's own.
    pub(crate) fn remove_at(&mut self, url: &Url) {
        self.entries.retain(|_, tombstone| tombstone.url != *url);
    }

    /// The member that was at `url` last.
    pub(crate) fn at(&self, url: &Url) -> Option<&NodeId> {
        let there = self.entries.iter().filter(|(_, one)| one.url == *url);
        let latest = there.max_by_key(|(_, tombstone)| tombstone.since);
        latest.map(|(id, _)| id)
    }

    /// Whether a member with the name and the address of `record` died. If so, `record` is that of the restarted node,
    /// which has a new id.
    pub(crate) fn is_successor(&self, record: &Record) -> bool {
        let (name, url) = (&record.info.name, &record.info.url);
        let mut entries = self.entries.values();
        entries.any(|tombstone| tombstone.url == *url && tombstone.record.info.name == *name)
    }

    /// Stops contacting `url`, because another node uses it now.
    pub(crate) fn give_up(&mut self, url: &Url) {
        let there = self.entries.values_mut().filter(|one| one.url == *url);
        there.for_each(|tombstone| tombstone.left = true);
    }

    /// The address of the member `id`.
    pub(crate) fn url_of(&self, id: &NodeId) -> Option<&Url> {
        self.entries.get(id).map(|one| &one.url)
    }

    /// The addresses that are not forgotten.
    pub(crate) fn urls(&self) -> impl Iterator<Item = &Url> {
        let known = self.entries.values().filter(|one| !one.is_forgotten);
        known.map(|one| &one.url)
    }

    /// Stops contacting `url`. Returns whether that is news.
    pub(crate) fn forget(&mut self, url: &Url) -> bool {
        let mut is_news = false;
        for tombstone in self.entries.values_mut().filter(|one| one.url == *url) {
            is_news |= !std::mem::replace(&mut tombstone.is_forgotten, true);
        }
        is_news
    }

    /// Whether `record` is outdated because its owner died or left. A dead member comes back with any newer record, a
    /// member that left only with a later incarnation.
    pub(crate) fn block(&mut self, record: &Record, now: Instant) -> bool {
        let Some(tombstone) = self.entries.get_mut(&record.id) else {
            return false;
        };
        let last = tombstone.record.version;
        let is_old = if tombstone.left {
            record.version.incarnation <= last.incarnation
        } else {
            record.version <= last
        };
        if is_old {
            tombstone.mentioned = now;
        }
        is_old
    }

    /// Removes outdated entries of members that died or left. The key of `entries` is the hash of the id.
    pub(crate) fn remove_outdated(&self, entries: &mut BTreeMap<u32, &DigestEntry>) {
        if entries.is_empty() {
            return;
        }
        for (id, tombstone) in &self.entries {
            let (hash, record) = (id_hash(id), &tombstone.record);
            let is_old = entries.get(&hash).is_some_and(|entry| {
                let is_newer = record.round().is_some_and(|last| entry.round > last);
                entry.fingerprint == record.fingerprint() as u32 && (tombstone.left || !is_newer)
            });
            if is_old {
                entries.remove(&hash);
            }
        }
    }

    /// Whether the last record of the member `id` says that it has left, and its address may still be called.
    pub(crate) fn states_leave(&self, id: &NodeId) -> bool {
        let tombstone = self.entries.get(id);
        tombstone.is_some_and(|one| one.record.has_left() && !one.is_forgotten)
    }

    /// The last record of a member that died or left.
    pub(crate) fn last_record(&self, id: &NodeId) -> Option<&Arc<Record>> {
        self.entries.get(id).map(|tombstone| &tombstone.record)
    }

    /// Removes the tombstones that no other node has mentioned for `remember_for`.
    pub(crate) fn prune(&mut self, now: Instant, limits: &Limits) {
        self.entries
            .retain(|_, tombstone| now.since(tombstone.mentioned) < limits.remember_for);
    }

    /// Two addresses to contact: one of the latest dead members, and one of the other dead members. The `occupied` ones are left out:
    /// a member that has restarted there would answer each call with all its records.
    pub(crate) fn to_contact<'a>(
        &'a self,
        occupied: impl Iterator<Item = &'a Url>,
        rng: &mut Rng,
    ) -> Vec<Url> {
        let dead = self
            .entries
            .values()
            .filter(|one| !one.left && !one.is_forgotten);
        let mut dead: Vec<(Reverse<Instant>, &Url)> =
            dead.map(|one| (Reverse(one.since), &one.url)).collect();
        if dead.is_empty() {
            return Vec::new();
        }
        dead.sort();
        // Each address has one chance, however many members have died there.
        let mut vacant: BTreeSet<&Url> = dead.iter().map(|(_, url)| *url).collect();
        for url in occupied {
            vacant.remove(url);
        }
        let urls = dead.into_iter().map(|(_, url)| url);
        let mut urls = urls.filter(|url| vacant.remove(url));
        let likely = urls.by_ref().take(LATEST).collect();
        let others = urls.collect();
        let mut chosen = rng.sample(likely, 1);
        chosen.extend(rng.sample(others, 1));
        chosen.into_iter().cloned().collect()
    }
}
