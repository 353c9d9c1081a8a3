//! The distribution of the times between the heartbeats of a member, for adaptive failure detectors.

use std::time::Duration;

/// Each new interval has at least this weight, so that older ones fade.
const MIN_WEIGHT: f32 = 0.01;

/// The times between the arrivals of a member's heartbeats at this node: the input of a phi accrual failure detector.
///
/// Mean and deviation are moving averages over about the last 100 intervals. They begin anew with each incarnation of the member. An
/// interval in which the member became suspect is an outage, and is left out.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct HeartbeatIntervals {
    count: u32,
    mean_seconds: f32,
    variance: f32,
}

impl HeartbeatIntervals {
    /// How many intervals were measured. With only a few, mean and deviation say little.
    pub fn count(&self) -> u32 {
        self.count
    }

    /// The mean, which is about the gossip interval of the member on a good network. Zero before the first interval.
    pub fn mean(&self) -> Duration {
        duration(self.mean_seconds)
    }

    /// The standard deviation. It grows with the size of the mesh, and with packet loss.
    pub fn deviation(&self) -> Duration {
        duration(self.variance.sqrt())
    }

    /// Adds an interval. The node does that with each heartbeat, so you need this only to test a detector.
    pub fn add(&mut self, interval: Duration) {
        self.count = self.count.saturating_add(1);
        let weight = (self.count as f32).recip().max(MIN_WEIGHT);
        let difference = interval.as_secs_f32() - self.mean_seconds;
        self.mean_seconds += weight * difference;
        self.variance = (1.0 - weight) * (self.variance + weight * difference * difference);
    }
}

fn duration(seconds: f32) -> Duration {
    Duration::try_from_secs_f32(seconds).unwrap_or(Duration::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(intervals: &mut HeartbeatIntervals, seconds: impl IntoIterator<Item = u64>) {
        for seconds in seconds {
            intervals.add(Duration::from_secs(seconds));
        }
    }

    fn assert_near(time: Duration, seconds: f32) {
        assert!((time.as_secs_f32() - seconds).abs() < 0.01, "{time:?}");
    }

    #[test]
    fn the_first_intervals_count_alike() {
        let mut intervals = HeartbeatIntervals::default();
        add(&mut intervals, [2, 4, 4, 4, 5, 5, 7, 9]);
        assert_eq!(intervals.count(), 8);
        assert_near(intervals.mean(), 5.0);
        assert_near(intervals.deviation(), 2.0);
    }

    #[test]
    fn old_intervals_fade() {
        let mut intervals = HeartbeatIntervals::default();
        add(&mut intervals, [9; 1_000]);
        add(&mut intervals, [2; 1_000]);
        assert_near(intervals.mean(), 2.0);
    }
}
