//! Counts events of the last seconds without a lock.

use std::sync::atomic::{AtomicU64, Ordering};
use tokio::time::Instant;

/// The length of the window.
pub(super) const SECONDS: u64 = 10;

/// The number of events in the last [`SECONDS`]. An event at the very beginning of a second may be lost.
#[derive(Debug)]
pub(super) struct WindowCounter {
    start: Instant,
    /// For each second its number in the upper half, and its events in the lower half.
    slots: [AtomicU64; SECONDS as usize + 1],
}

const COUNT: u64 = u32::MAX as u64;

impl Default for WindowCounter {
    fn default() -> Self {
        Self {
            start: Instant::now(),
            slots: Default::default(),
        }
    }
}

impl WindowCounter {
    pub(super) fn add(&self) {
        self.add_at(self.second());
    }

    /// Returns the number of events in the window, the present second included.
    pub(super) fn total(&self) -> u64 {
        self.total_at(self.second())
    }

    fn second(&self) -> u64 {
        self.start.elapsed().as_secs()
    }

    fn add_at(&self, second: u64) {
        let slot = &self.slots[(second % (SECONDS + 1)) as usize];
        let held = slot.load(Ordering::Relaxed);
        let first = (second << 32) | 1;
        if held >> 32 == second
            || slot
                .compare_exchange(held, first, Ordering::Relaxed, Ordering::Relaxed)
                .is_err()
        {
            slot.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn total_at(&self, second: u64) -> u64 {
        self.slots_at(second).map(|(_, count)| count).sum()
    }

    /// Returns the seconds of the window that have events, with their number.
    fn slots_at(&self, second: u64) -> impl Iterator<Item = (u64, u64)> {
        let window = second.saturating_sub(SECONDS)..=second;
        let slots = self.slots.iter().map(|slot| slot.load(Ordering::Relaxed));
        slots
            .map(|held| (held >> 32, held & COUNT))
            .filter(move |(second, count)| window.contains(second) && *count > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_events_do_not_count() {
        let events = WindowCounter::default();
        for second in 0..30 {
            events.add_at(second);
            events.add_at(second);
        }
        assert_eq!(events.total_at(29), 2 * (SECONDS + 1));
        assert_eq!(events.total_at(35), 2 * (SECONDS - 5));
        assert_eq!(events.total_at(100), 0);
    }
}
