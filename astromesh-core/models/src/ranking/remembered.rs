//! A map of limited size for what routing knows of models and nodes.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Clients choose the names of models, so the memory for them is limited.
pub(crate) const MAX_REMEMBERED: usize = 1_024;

/// What is remembered under names that others choose.
#[derive(Debug)]
pub(crate) struct Remembered<K, V>(Mutex<BTreeMap<K, Arc<V>>>);

impl<K, V> Default for Remembered<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Clone + Ord, V: Default> Remembered<K, V> {
    pub(crate) fn get(&self, key: &K) -> Arc<V> {
        let mut all = self.0.lock();
        if let Some(value) = all.get(key) {
            return Arc::clone(value);
        }
        if all.len() >= MAX_REMEMBERED {
            all.clear();
        }
        Arc::clone(all.entry(key.clone()).or_default())
    }
}
