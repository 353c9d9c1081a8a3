//! The entries of one instance.

use maia::{NodeId, UnixTime};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, SystemTime};

const LIFETIME: Duration = Duration::from_secs(60 * 60);

/// Of two entries for one key, the later one wins. So the clocks of the instances must agree.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(crate) struct Entry {
    pub(crate) written: SystemTime,
    pub(crate) value: String,
}

/// The owners of a key, each with the time of its start: an owner that has restarted is empty.
pub(crate) type Owners = Vec<(NodeId, UnixTime)>;

pub(crate) type Batch = Vec<(String, Entry)>;

/// Each entry, with the owners that have confirmed that they have it.
#[derive(Default)]
pub(crate) struct Store(Mutex<HashMap<String, (Entry, Owners)>>);

impl Store {
    pub(crate) fn len(&self) -> usize {
        self.0.lock().len()
    }

    pub(crate) fn get(&self, key: &str) -> Option<Entry> {
        self.0.lock().get(key).map(|(entry, _)| entry.clone())
    }

    pub(crate) fn merge(&self, batch: Batch) {
        let mut entries = self.0.lock();
        for (key, entry) in batch {
            if entries.get(&key).is_none_or(|(held, _)| *held < entry) {
                entries.insert(key, (entry, Owners::new()));
            }
        }
    }

    pub(crate) fn remove_expired(&self) {
        let is_fresh = |entry: &Entry| entry.written.elapsed().unwrap_or_default() < LIFETIME;
        self.0.lock().retain(|_, (entry, _)| is_fresh(entry));
    }

    /// The entries that their present owners have not confirmed, by these owners.
    pub(crate) fn unconfirmed(&self, owners: impl Fn(&str) -> Owners) -> BTreeMap<Owners, Batch> {
        let mut batches: BTreeMap<Owners, Batch> = BTreeMap::new();
        for (key, (entry, confirmed)) in self.0.lock().iter() {
            let owners = owners(key);
            if owners != *confirmed {
                let batch = batches.entry(owners).or_default();
                batch.push((key.clone(), entry.clone()));
            }
        }
        batches
    }

    /// Notes that `owners` have the `sent` entries, and removes them unless `me` is an owner. An entry that was written since stays.
    pub(crate) fn confirm(&self, sent: &[(String, Entry)], owners: &Owners, me: &NodeId) {
        let is_owner = owners.iter().any(|(id, _)| id == me);
        let mut entries = self.0.lock();
        for (key, entry) in sent {
            match entries.get_mut(key).filter(|(held, _)| held == entry) {
                Some((_, confirmed)) if is_owner => confirmed.clone_from(owners),
                Some(_) => drop(entries.remove(key)),
                None => {}
            }
        }
    }
}
