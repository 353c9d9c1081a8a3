//! The clock of a node on tokio.

use crate::values::clock::Clock;
use crate::values::time::{Instant, UnixTime};

/// Monotonic time since [`SystemClock::start`], and the time of day of the system.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock {
    start: tokio::time::Instant,
}

impl SystemClock {
    /// Starts the clock. Call this before you make the node.
    pub fn start() -> Self {
        Self {
            start: tokio::time::Instant::now(),
        }
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Instant {
        Instant::after_start(self.start.elapsed())
    }

    #[expect(
        clippy::disallowed_methods,
        clippy::disallowed_types,
        reason = "this is where the time of day enters the crate"
    )]
    fn wall(&self) -> UnixTime {
        let since_1970 = std::time::SystemTime::now()
            .duration_since(std::time::UNIX_EPOCH)
            .unwrap_or_default();
        UnixTime::from_unix_millis(u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX))
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + Send + 'static {
        tokio::time::sleep_until(self.start + deadline.since_start())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test]
    async fn it_wakes_when_the_deadline_has_come() {
        let clock = SystemClock::start();
        let deadline = clock.now() + Duration::from_millis(20);
        clock.sleep_until(deadline).await;
        assert!(clock.now() >= deadline);
        assert!(clock.wall().unix_millis() > 1_600_000_000_000);
    }
}
