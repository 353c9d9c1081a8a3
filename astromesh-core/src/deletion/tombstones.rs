//! Tombstones: what was deleted stays deleted, also if a node with a copy was off at the time. Such a node gets the tombstones of the
//! others when it is back.
//!
//! A tombstone has a number, which is greater than those of all tombstones that its node had. What is written later, by a node that has
//! the tombstone, gets a greater number still. So the clocks of the nodes need not agree, with one exception: if nodes that do not reach
//! each other delete the same data twice, the later deletion needs the later time.

use crate::clock;
use crate::identity::client_name::ClientName;
use crate::identity::session_id::hash;
use crate::identity::session_owner::hmac_digits;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long tombstones are kept. Usage is kept for 13 months, and a machine may be off for some of them.
const KEPT: Duration = Duration::from_secs(2 * 365 * 24 * 60 * 60);

/// How many tombstones are kept. Each takes some 100 bytes.
const MAX_TOMBSTONES: usize = 10_000;

/// The digits of a hash that are kept: enough to tell all data apart.
const DIGITS: usize = 32;

/// The bits of a number below its time. The others are the time of the tombstone in seconds since 1970, or more if an earlier tombstone
/// has a later time.
const COUNTER_BITS: u32 = 32;

/// The least distance between two tombstones. The numbers between them count the turns of a session. It is less than a second, so that a
/// burst of deletions does not move their time into the future.
const STEP: u64 = 1 << 20;

/// Names what can be deleted as a whole: the data of a client, or a session. It is a hash, so that a tombstone does not keep the name of a
/// person.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct DataId(String);

/// The tombstones that a node has, each with its number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct Tombstones(BTreeMap<DataId, u64>);

impl DataId {
    /// All data of a client.
    pub fn of_client(client: &ClientName) -> Self {
        Self::new("client", client.as_str())
    }

    /// A session of an agent, by the key under which it is stored.
    pub fn of_session(agent: &str, key: &str) -> Self {
        Self::new("session", &format!("{agent}/{key}"))
    }

    fn new(kind: &str, name: &str) -> Self {
        let hash = hmac_digits(kind.as_bytes(), name.as_bytes());
        Self(format!("{kind} {}", &hash[..DIGITS]))
    }

    /// Any client may delete its sessions, and only an administrator all data of a client.
    fn is_client(&self) -> bool {
        self.0.starts_with("client ")
    }
}

impl Tombstones {
    /// Makes a tombstone for data that is deleted now. It is not added yet.
    pub fn next(&self, data: DataId) -> Self {
        let time = clock::unix_time().as_secs().min(u32::MAX.into());
        let after_last = self.last_number().saturating_add(STEP);
        Self([(data, after_last.max(time << COUNTER_BITS))].into())
    }

    /// Adds the tombstones of another node, and returns the new ones.
    pub fn merge(&mut self, others: Self) -> Self {
        let is_new = |data: &DataId, number: u64| number > self.number(data) && !is_old(number);
        let others = others.0.into_iter();
        let new: BTreeMap<_, _> = others.filter(|(id, number)| is_new(id, *number)).collect();
        self.0.extend(new.clone());
        self.0.retain(|_, number| !is_old(*number));
        if let Some(excess) = self.0.len().checked_sub(MAX_TOMBSTONES) {
            let mut oldest: Vec<_> = self
                .0
                .iter()
                .map(|(id, number)| (*number, id.clone()))
                .collect();
            oldest.sort_by_key(|(number, id)| (id.is_client(), *number));
            for (_, id) in &oldest[..excess] {
                self.0.remove(id);
            }
        }
        Self(new)
    }

    /// The number of the tombstone for this data: what has a number up to it is deleted. 0 if there is none.
    pub fn number(&self, data: &DataId) -> u64 {
        self.0.get(data).copied().unwrap_or_default()
    }

    /// Whether a tombstone deletes the requests that were counted under `name`, which may be that of a client's batches.
    pub fn deletes_requests_of(&self, name: &ClientName) -> bool {
        let has = |client: &ClientName| self.number(&DataId::of_client(client)) > 0;
        has(name) || name.batch_owner().as_ref().is_some_and(has)
    }

    /// Whether a tombstone deletes an object that belongs to `data`. The object was made at `created`, in Unix seconds, on a node whose
    /// [`last_number`](Self::last_number) was `known`; earlier releases do not store that. An object remains if its node knew the
    /// tombstone, or if it was made later while that node was away.
    pub fn deletes(&self, data: &DataId, created: u64, known: Option<u64>) -> bool {
        let number = self.number(data);
        known.unwrap_or_default() < number && created <= number >> COUNTER_BITS
    }

    /// A hash of all tombstones, to compare nodes. Empty without tombstones.
    pub fn hash(&self) -> String {
        let tombstones = self.0.iter();
        match tombstones.fold(0, |seed, (id, number)| hash(&id.0, seed ^ number)) {
            0 => String::new(),
            hash => format!("{hash:x}"),
        }
    }

    /// The greatest number. What is written now needs a greater one.
    pub fn last_number(&self) -> u64 {
        self.0.values().max().copied().unwrap_or_default()
    }

    /// The tombstone with the greatest number, if there is one.
    pub fn last(&self) -> Self {
        let last = self.0.iter().max_by_key(|(_, number)| **number);
        Self(
            last.map(|(id, number)| (id.clone(), *number))
                .into_iter()
                .collect(),
        )
    }

    /// The tombstones for these data.
    pub fn select(&self, data: &[DataId]) -> Self {
        let found = data
            .iter()
            .filter_map(|id| Some((id.clone(), *self.0.get(id)?)));
        Self(found.collect())
    }

    /// The data for which there are tombstones.
    pub fn ids(&self) -> impl Iterator<Item = &DataId> {
        self.0.keys()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Each tombstone by itself.
    pub fn split(self) -> impl Iterator<Item = Self> {
        self.0.into_iter().map(|tombstone| Self([tombstone].into()))
    }

    /// The tombstones of clients, without those of sessions.
    pub fn of_clients(mut self) -> Self {
        self.0.retain(|id, _| id.is_client());
        self
    }
}

impl FromIterator<Self> for Tombstones {
    /// Unites lists. The same data keeps its greatest number.
    fn from_iter<I: IntoIterator<Item = Self>>(lists: I) -> Self {
        let mut all = Self::default();
        for (data, number) in lists.into_iter().flat_map(|list| list.0) {
            let greatest = all.0.entry(data).or_default();
            *greatest = number.max(*greatest);
        }
        all
    }
}

/// Whether a tombstone is no longer needed. If the clock says that it is very old or from the future, the clock was wrong, now or then.
fn is_old(number: u64) -> bool {
    let age = clock::unix_time().saturating_sub(Duration::from_secs(number >> COUNTER_BITS));
    (KEPT..2 * KEPT).contains(&age)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(name: &str) -> DataId {
        DataId::of_client(&name.into())
    }

    /// A tombstone of this age.
    fn tombstone(data: DataId, age: Duration) -> Tombstones {
        let time = clock::unix_time().as_secs() - age.as_secs();
        Tombstones([(data, time << COUNTER_BITS)].into())
    }

    #[test]
    fn a_later_deletion_has_a_greater_number_whatever_the_clock_says() {
        let mut known = Tombstones::default();
        let (ana, mut last) = (client("ana"), 0);
        let ahead = u64::from(u32::MAX - 9) << COUNTER_BITS;
        known.merge(Tombstones([(client("ben"), ahead)].into()));
        for data in [ana.clone(), ana.clone(), ana, client("ben")] {
            let next = known.next(data.clone());
            last = known.number(&data).max(last);
            assert!(next.number(&data) > known.number(&data));
            assert_eq!(known.merge(next.clone()), next);
            assert!(known.merge(next).is_empty(), "it is known");
        }
        assert!(known.number(&client("ben")) > ahead);
        assert_eq!(known.number(&client("cem")), 0);
        let session = DataId::of_session("ana", "s");
        assert_ne!(session, DataId::of_session("ben", "s"));
        assert_eq!(known.number(&session), 0);
    }

    #[test]
    fn a_tombstone_deletes_only_the_earlier_objects_of_its_client() {
        let (ana, number) = (client("ana"), 100 << COUNTER_BITS);
        let known = Tombstones([(ana.clone(), number)].into());
        assert!(known.deletes(&ana, 99, None) && known.deletes(&ana, 100, Some(number - 1)));
        assert!(!known.deletes(&ana, 101, None), "its node was away");
        assert!(
            !known.deletes(&ana, 99, Some(number)),
            "its clock is behind"
        );
        assert!(!known.deletes(&client("ben"), 0, None));
    }

    #[test]
    fn a_burst_of_deletions_keeps_the_time() {
        let mut known = Tombstones::default();
        for number in 0..1_000 {
            known.merge(known.next(DataId::of_session("ana", &number.to_string())));
        }
        assert!(known.last_number() >> COUNTER_BITS <= clock::unix_time().as_secs());
    }

    #[test]
    fn tombstones_are_limited_in_time_and_number() {
        let mut known = Tombstones::default();
        assert!(known.merge(tombstone(client("old"), KEPT)).is_empty());
        let new = tombstone(client("new"), KEPT - Duration::from_secs(60));
        assert_eq!(known.merge(new.clone()), new);
        // The clock has begun in 1970, or was wrong when the data was deleted.
        let wrong = Tombstones([(client("wrong"), 1 << COUNTER_BITS)].into());
        assert_eq!(known.merge(wrong.clone()), wrong);
        for number in 0..MAX_TOMBSTONES + 2 {
            let session = DataId::of_session("ana", &number.to_string());
            known.0.insert(session, (number as u64 + 2) << COUNTER_BITS);
        }
        known.merge(Tombstones::default());
        assert_eq!(known.0.len(), MAX_TOMBSTONES);
        assert!(
            known.number(&client("new")) > 0,
            "any client can delete many sessions"
        );
        assert_eq!(known.number(&DataId::of_session("ana", "3")), 0);
        assert!(known.number(&DataId::of_session("ana", "4")) > 0);
    }
}
