//! The source of time that a program gives to a driver or a balancer.

use crate::values::time::{Instant, UnixTime};
use std::sync::Arc;

/// The clock and timer of a driver.
pub trait Clock: Send + Sync + 'static {
    /// The monotonic time since a fixed moment before the node was created.
    fn now(&self) -> Instant;

    /// The time of day, which may jump.
    fn wall(&self) -> UnixTime;

    /// Returns when `deadline` has come. It may return late: the node takes the delay into account.
    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + Send + 'static;
}

/// Reads the clock of a node.
pub(crate) type ReadClock = Arc<dyn Fn() -> Instant + Send + Sync>;
