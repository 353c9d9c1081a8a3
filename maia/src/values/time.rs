//! The two clocks of a node: monotonic time, and the time of day.
//!
//! All timeouts use [`Instant`], the monotonic time since the node's start. [`UnixTime`], the time of day, can jump.
//! The node writes it into its own record and into terms, and detects by it that the machine was suspended.

use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

/// A moment on this node's monotonic clock, as the time since its start: up to 584 years.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant {
    nanos: u64,
}

impl Instant {
    /// The node's start.
    pub const START: Self = Self { nanos: 0 };

    /// The moment `elapsed` after the start.
    pub fn after_start(elapsed: Duration) -> Self {
        let nanos = nanos(elapsed);
        Self { nanos }
    }

    /// How long after the start this is.
    pub const fn since_start(self) -> Duration {
        Duration::from_nanos(self.nanos)
    }

    /// The time from `earlier` to this moment; zero if `earlier` is later.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.nanos.saturating_sub(earlier.nanos))
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

impl fmt::Debug for Instant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.since_start().fmt(f)
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, later: Duration) -> Self {
        let nanos = self.nanos.saturating_add(nanos(later));
        Self { nanos }
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    /// The moment `earlier` before this one, or the start if that lies before it.
    fn sub(self, earlier: Duration) -> Self {
        let nanos = self.nanos.saturating_sub(nanos(earlier));
        Self { nanos }
    }
}

/// A time of day, in whole milliseconds since 1970 (UTC).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "wire", derive(serde::Deserialize, serde::Serialize))]
pub struct UnixTime(u64);

impl UnixTime {
    /// The time of day `millis` after the beginning of 1970.
    pub const fn from_unix_millis(millis: u64) -> Self {
        Self(millis)
    }

    /// Milliseconds since the beginning of 1970.
    pub const fn unix_millis(self) -> u64 {
        self.0
    }
}
