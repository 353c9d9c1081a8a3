//! A map of limited size for what routing knows of models and nodes.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

/// Clients choose the names of models, so the memory for them is limited.
pub(crate) const MAX_REMEMBERED: usize = 1_024;

/// What is remembered under names that others choose.
#[derive(Debug)]
pub(crate) struct Remembered<K, V>(Mutex<HashMap<K, Arc<V>>>);

impl<K, V> Default for Remembered<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash, V: Default> Remembered<K, V> {
    pub(crate) fn get(&self, key: K) -> Arc<V> {
        let mut all = self.0.lock();
        if all.len() >= MAX_REMEMBERED && !all.contains_key(&key) {
            all.clear();
        }
        Arc::clone(all.entry(key).or_default())
    }
}
