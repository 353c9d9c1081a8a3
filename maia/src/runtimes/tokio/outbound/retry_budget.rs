//! Limits retries: if every request fails, retrying all of them makes it worse.

use super::window_counter::{SECONDS, WindowCounter};

/// One retry for so many requests.
const REQUESTS_PER_RETRY: u64 = 5;

/// So many retries a second are always allowed.
const MIN_PER_SECOND: u64 = 10;

/// Keeps retries from overloading members that are in trouble. Within 10 s, retries may add 20 % to the requests, or ten a second if that
/// is more.
///
/// All [clients](crate::tokio::Client) of a mesh share one. Use this type if you send requests with another HTTP client.
#[derive(Debug, Default)]
pub struct RetryBudget {
    requests: WindowCounter,
    retries: WindowCounter,
}

impl RetryBudget {
    /// Counts a request. Call this once for all its attempts.
    pub fn add_request(&self) {
        self.requests.add();
    }

    /// Returns whether a request may be retried, and counts the retry.
    pub fn try_retry(&self) -> bool {
        let allowed = self.requests.total() / REQUESTS_PER_RETRY;
        let is_allowed = self.retries.total() < allowed.max(MIN_PER_SECOND * SECONDS);
        if is_allowed {
            self.retries.add();
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_request_in_five_is_retried_and_at_least_ten_a_second() {
        let retries = |budget: &RetryBudget| (0..10_000).take_while(|_| budget.try_retry()).count();
        let budget = RetryBudget::default();
        assert_eq!(retries(&budget), 100);
        (0..10_000).for_each(|_| budget.add_request());
        assert_eq!(retries(&budget), 1_900);
        assert_eq!(retries(&budget), 0);
    }
}
