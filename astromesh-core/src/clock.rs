//! The time of day of a node.
//!
//! A node measures durations with `tokio::time::Instant`, and reads the time of day here. So a test that pauses tokio's clock
//! controls all of its time.

use jiff::Timestamp;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::Instant;

/// One moment on both clocks, after [`follow_tokio`].
static ANCHOR: OnceLock<(SystemTime, Instant)> = OnceLock::new();

/// Returns the time of day.
#[expect(clippy::disallowed_methods, reason = "here it enters the node")]
pub fn now() -> SystemTime {
    let Some(&(time_of_day, anchor)) = ANCHOR.get() else {
        return SystemTime::now();
    };
    // A paused clock can be behind the anchor. One of the two differences is zero.
    let instant = Instant::now();
    time_of_day + instant.duration_since(anchor) - anchor.duration_since(instant)
}

/// Returns the time since 1970, or zero if the clock is set to an earlier time.
pub fn unix_time() -> Duration {
    now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns the time of day for calendars and texts, or 1970 if the clock is set beyond the year 9999.
pub fn timestamp() -> Timestamp {
    Timestamp::try_from(now()).unwrap_or_default()
}

/// Returns a time for messages, in UTC and in whole seconds: `2027-01-30T12:00:00Z`.
pub fn text(time: SystemTime) -> String {
    format!("{:.0}", Timestamp::try_from(time).unwrap_or(Timestamp::MAX))
}

/// For tests: from now on, the time of day in this process advances with the clock of the caller's runtime, also if that is paused.
/// Otherwise a node on a paused clock would conclude that its machine has slept, or that its clock has been set.
#[expect(clippy::disallowed_methods, reason = "the anchor is in real time")]
pub fn follow_tokio() {
    ANCHOR.get_or_init(|| (SystemTime::now(), std::time::Instant::now().into()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_time_of_day_can_follow_a_paused_clock() {
        follow_tokio();
        let before = unix_time();
        tokio::time::sleep(Duration::from_secs(3_600)).await;
        assert_eq!(unix_time() - before, Duration::from_secs(3_600));
    }
}
