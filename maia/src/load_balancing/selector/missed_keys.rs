//! The affinity keys whose last requests a replica has missed.
//!
//! Requests with one key all come to the same replica, and a client repeats a request that fails. So only the first miss of a key counts
//! against the replica. If the key keeps failing, the replica is ejected for that key alone.

use crate::load_balancing::selector::health::{ENOUGH_FAILURES, LONGEST_PAUSE};
use crate::values::time::Instant;
use std::collections::VecDeque;

/// How many keys are remembered for each replica.
const MAX_KEYS: usize = 16;

/// The oldest key comes first.
#[derive(Debug, Default)]
pub(super) struct MissedKeys(VecDeque<MissedKey>);

#[derive(Debug)]
struct MissedKey {
    hash: u64,
    /// Its failures since its last success.
    failures: u32,
    /// The time of the first review after the replica was ejected for it.
    ejected: Option<Instant>,
}

impl MissedKey {
    fn is_ejected(&self) -> bool {
        self.failures >= ENOUGH_FAILURES
    }
}

impl MissedKeys {
    /// Adds a miss of the key with this hash. Returns whether it is the first one since a success.
    pub(super) fn insert(&mut self, hash: u64, is_failure: bool) -> bool {
        let failures = u32::from(is_failure);
        if let Some(key) = self.0.iter_mut().find(|key| key.hash == hash) {
            key.failures = key.failures.saturating_add(failures);
            return false;
        }
        if self.0.len() >= MAX_KEYS {
            self.0.pop_front();
        }
        self.0.push_back(MissedKey {
            hash,
            failures,
            ejected: None,
        });
        true
    }

    pub(super) fn remove(&mut self, hash: u64) {
        self.0.retain(|key| key.hash != hash);
    }

    pub(super) fn is_ejected_for(&self, hash: u64) -> bool {
        let mut keys = self.0.iter();
        keys.any(|key| key.hash == hash && key.is_ejected())
    }

    pub(super) fn is_ejected_for_any(&self) -> bool {
        self.0.iter().any(MissedKey::is_ejected)
    }

    /// Gives each key one more try when its pause is over.
    pub(super) fn review(&mut self, now: Instant) {
        for key in self.0.iter_mut().filter(|key| key.is_ejected()) {
            if now.since(*key.ejected.get_or_insert(now)) >= LONGEST_PAUSE {
                (key.failures, key.ejected) = (ENOUGH_FAILURES - 1, None);
            }
        }
    }
}
