//! The common tick of the periodic tasks of a node.
//!
//! Waking up is most of what an idle node costs. Tasks that each sleep for their period drift apart, and each of them then wakes the
//! node. Tasks that wait for the same instant wake it once. They remain separate tasks, so a slow one delays no other.

use maia::NodeId;
use maia::record::id_hash;
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

/// The times at which the periodic tasks of one node run. Periods that are multiples of each other share their ticks.
#[derive(Clone, Copy, Debug)]
pub struct Ticker {
    start: Instant,
    /// How long before `start` the first period began.
    phase: Duration,
}

impl Ticker {
    /// The id decides the phase, so nodes that start together do not call each other, or a shared server, at the same moments.
    pub fn new(node: &NodeId) -> Self {
        Self {
            start: Instant::now(),
            phase: Duration::from_millis(u64::from(id_hash(node) % 1_000)),
        }
    }

    /// Returns the next tick of a task with this period. It is at most one period away, and missed ticks are not made up for.
    pub fn next(&self, period: Duration) -> Instant {
        let now = Instant::now();
        let elapsed = now.duration_since(self.start) + self.phase;
        let into_period = elapsed.as_nanos().checked_rem(period.as_nanos());
        let into_period = u64::try_from(into_period.unwrap_or(0)).unwrap_or(0);
        now + (period - Duration::from_nanos(into_period))
    }

    /// Waits for the [next](Self::next) tick.
    pub fn tick(&self, period: Duration) -> Sleep {
        sleep_until(self.next(period))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use tokio::time::sleep;

    const SECOND: Duration = Duration::from_secs(1);

    fn ticker(number: u32) -> Ticker {
        Ticker::new(&format!("node-{number}").parse().expect("a plain id"))
    }

    /// The ticks of a task that works for some time after each one.
    async fn ticks(ticker: Ticker, period: Duration, work: Duration) -> BTreeSet<Instant> {
        let (end, mut ticks) = (Instant::now() + 30 * SECOND, BTreeSet::new());
        while ticker.next(period) <= end {
            ticker.tick(period).await;
            ticks.insert(Instant::now());
            sleep(work).await;
        }
        ticks
    }

    #[tokio::test(start_paused = true)]
    async fn tasks_share_their_ticks_and_a_slow_one_delays_no_other() {
        for period in [SECOND, 2 * SECOND, 5 * SECOND] {
            for work in [0, 7, 999, 1_001, 12_345].map(Duration::from_millis) {
                let ticker = ticker(1);
                let (quick, slow) = tokio::join!(
                    ticks(ticker, SECOND, Duration::from_millis(3)),
                    ticks(ticker, period, work)
                );
                assert_eq!(quick.len(), 30, "{period:?} {work:?}");
                assert!(slow.len() > 1, "{period:?} {work:?}");
                assert!(slow.is_subset(&quick), "{period:?} {work:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn nodes_that_start_together_have_their_own_phases() {
        let ticks: BTreeSet<_> = (0..20).map(|n| ticker(n).next(SECOND)).collect();
        assert!(ticks.len() >= 18, "{ticks:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn no_period_causes_a_panic() {
        assert_eq!(ticker(1).next(Duration::ZERO), Instant::now());
    }
}
