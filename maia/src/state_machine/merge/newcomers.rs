//! How many unknown ids may come from unknown senders.

use crate::values::config::Limits;
use crate::values::time::Instant;

/// The ids that may still come, which become more with time.
#[derive(Debug)]
pub(crate) struct Newcomers {
    left: f64,
    /// When that was computed.
    as_of: Instant,
}

impl Newcomers {
    pub(crate) fn new(limits: &Limits, now: Instant) -> Self {
        Self {
            left: f64::from(limits.new_ids_burst),
            as_of: now,
        }
    }

    /// Whether one more may come now.
    pub(crate) fn admit(&mut self, limits: &Limits, now: Instant) -> bool {
        let refill = now.since(self.as_of).as_secs_f64() * f64::from(limits.new_ids_per_second);
        self.left = (self.left + refill).min(f64::from(limits.new_ids_burst));
        self.as_of = now;
        let is_allowed = self.left >= 1.0;
        if is_allowed {
            self.left -= 1.0;
        }
        is_allowed
    }
}
