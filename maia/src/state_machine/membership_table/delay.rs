//! Estimates how late the heartbeats of a member arrive.
//!
//! Gossip relays a heartbeat over several nodes, which takes up to some rounds. A member that died would otherwise be
//! declared dead later by nodes that got its last heartbeat late.

use crate::values::record::Timestamp;
use crate::values::time::Instant;
use std::time::Duration;

/// Rounds after which the fastest arrival is determined anew, so that the estimate follows clocks that drift.
const WINDOW: u64 = 64;

/// The longest delay that gossip can cause, in rounds.
pub(crate) const LONGEST_DELAY: u32 = 4;

/// How late the newest heartbeat of a member arrived, compared with the fastest of the last 64 to 128.
///
/// The offset of a heartbeat is the time of its arrival minus the time that it states. The clocks of two nodes differ by an
/// unknown constant, so only differences between offsets mean something.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DelayEstimate {
    /// The smallest offsets of the previous and of the current window, in milliseconds.
    previous: i64,
    current: i64,
    /// The offset of the newest heartbeat.
    newest: i64,
}

impl DelayEstimate {
    /// The estimate after a first heartbeat, which counts as punctual.
    pub(crate) fn new(heartbeat: Timestamp, arrival: Instant) -> Self {
        let offset = offset(heartbeat, arrival);
        Self {
            previous: offset,
            current: offset,
            newest: offset,
        }
    }

    /// Adds the heartbeat of round `to`. The last one was of round `from`.
    pub(crate) fn add(
        &mut self,
        heartbeat: Timestamp,
        arrival: Instant,
        interval: Duration,
        from: u64,
        to: u64,
    ) {
        self.newest = offset(heartbeat, arrival);
        if self.delay() > LONGEST_DELAY * interval {
            // An earlier heartbeat was forged, or the clock of the member stood still.
            *self = Self::new(heartbeat, arrival);
        } else if from / WINDOW == to / WINDOW {
            self.current = self.current.min(self.newest);
        } else {
            (self.previous, self.current) = (self.current, self.newest);
        }
    }

    /// How late the newest heartbeat arrived.
    pub(crate) fn delay(self) -> Duration {
        let delay = self.newest.saturating_sub(self.previous.min(self.current));
        Duration::from_millis(u64::try_from(delay).unwrap_or(0))
    }
}

fn offset(heartbeat: Timestamp, arrival: Instant) -> i64 {
    let millis = |millis: u128| i64::try_from(millis).unwrap_or(i64::MAX);
    let arrival = millis(arrival.since_start().as_millis());
    arrival.saturating_sub(millis(u128::from(heartbeat.unix_millis())))
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(2);

    /// Adds the heartbeats of these rounds, each of which arrives `late`.
    fn add(estimate: &mut DelayEstimate, rounds: std::ops::Range<u64>, late: Duration) {
        for round in rounds {
            let made = Duration::from_secs(2 * round);
            let arrival = Instant::after_start(made + late);
            estimate.add(heartbeat(made), arrival, INTERVAL, round - 1, round);
        }
    }

    fn heartbeat(made: Duration) -> Timestamp {
        Timestamp::from_unix_seconds(1_800_000_000.0 + made.as_secs_f64()).expect("in range")
    }

    #[test]
    fn a_heartbeat_that_travelled_long_is_late() {
        let mut estimate = DelayEstimate::new(heartbeat(Duration::ZERO), Instant::START);
        add(&mut estimate, 1..200, Duration::ZERO);
        add(&mut estimate, 200..201, Duration::from_secs(3));
        assert_eq!(estimate.delay(), Duration::from_secs(3));
    }

    /// The heartbeats that follow a forged one seem to be very late.
    #[test]
    fn a_forged_heartbeat_does_not_spoil_the_estimate() {
        let mut estimate = DelayEstimate::new(heartbeat(Duration::ZERO), Instant::START);
        add(&mut estimate, 1..20, Duration::ZERO);
        let (forged, now) = (Duration::from_secs(80), Duration::from_secs(40));
        estimate.add(
            heartbeat(forged),
            Instant::after_start(now),
            INTERVAL,
            19,
            40,
        );
        add(&mut estimate, 41..44, Duration::ZERO);
        assert_eq!(estimate.delay(), Duration::ZERO);
    }
}
