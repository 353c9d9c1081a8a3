//! Random numbers for the decisions of the router.

use astromesh_core::random;
use maia::Rng;
use std::sync::atomic::{AtomicU64, Ordering};

/// Derives a generator for each decision from one seed.
#[derive(Debug)]
pub(crate) struct RngSource {
    seed: AtomicU64,
}

impl RngSource {
    pub(crate) fn new() -> Self {
        Self {
            seed: AtomicU64::new(random::rng().draw()),
        }
    }

    /// Returns a random generator for one decision, without a lock.
    pub(crate) fn rng(&self) -> Rng {
        const STEP: u64 = 0x9e37_79b9_7f4a_7c15;
        Rng::from_seed(self.seed.fetch_add(STEP, Ordering::Relaxed))
    }
}
