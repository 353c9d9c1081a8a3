//! Warnings about rejected input that do not flood the log.
//!
//! A faulty peer repeats its mistake in every gossip round, and any client can cause a rejection. All rejections are
//! counted, and only some are logged.

use maia::view::Counters;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::Instant;

/// Time between two warnings about the same address, and between two [`RejectionSummary`] messages.
const INTERVAL: Duration = Duration::from_secs(10);

/// Addresses with a recent warning, at most. No warnings are logged for further addresses.
const MAX_ADDRESSES: usize = 1_024;

/// Allows one warning per address in ten seconds.
#[derive(Debug, Default)]
pub struct LogThrottle(Mutex<BTreeMap<IpAddr, Instant>>);

impl LogThrottle {
    /// Whether to log a rejection of `peer` at `now`. If so, the next ones are not logged for ten seconds.
    pub fn should_log(&self, peer: IpAddr, now: Instant) -> bool {
        let mut logged = self.0.lock();
        let is_recent = |at: &Instant| now.saturating_duration_since(*at) < INTERVAL;
        if logged.get(&peer).is_some_and(is_recent) {
            return false;
        }
        if logged.len() >= MAX_ADDRESSES {
            logged.retain(|_, at| is_recent(at));
        }
        if logged.len() >= MAX_ADDRESSES {
            return false;
        }
        logged.insert(peer, now);
        true
    }
}

/// Summarizes what the mesh protocol rejected inside of accepted requests. The sender gets no error for it.
#[derive(Debug, Default)]
pub struct RejectionSummary {
    logged: Counters,
    logged_at: Option<Instant>,
}

impl RejectionSummary {
    /// The message to log at `now`: `None` without new rejections, or within ten seconds after the last message.
    pub fn message(&mut self, counters: Counters, now: Instant) -> Option<String> {
        let is_recent = |at: Instant| now.saturating_duration_since(at) < INTERVAL;
        let unknown_ids = |counters: &Counters| counters.crowded_out + counters.rationed;
        let ids = unknown_ids(&counters) - unknown_ids(&self.logged);
        let addresses = counters.forbidden_addresses - self.logged.forbidden_addresses;
        let records = counters.skipped_records - self.logged.skipped_records;
        if ids + addresses + records == 0 || self.logged_at.is_some_and(is_recent) {
            return None;
        }
        (self.logged, self.logged_at) = (counters, Some(now));
        Some(format!(
            "rejected from member lists: {ids} unknown ids over the limit, {addresses} records with forbidden addresses, {records} invalid records"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_are_summarized_once_in_ten_seconds() {
        let mut summary = RejectionSummary::default();
        let now = Instant::now();
        let crowded_out = |crowded_out| Counters {
            crowded_out,
            ..Counters::default()
        };
        assert_eq!(summary.message(crowded_out(0), now), None);
        let message = summary.message(crowded_out(3), now).expect("a message");
        assert!(message.contains(" 3 unknown ids"), "{message}");
        assert_eq!(summary.message(crowded_out(5), now + INTERVAL / 2), None);
        let message = summary.message(crowded_out(9), now + INTERVAL);
        assert!(message.expect("a message").contains(" 6 unknown ids"));
        assert_eq!(summary.message(crowded_out(9), now + 3 * INTERVAL), None);
    }

    #[test]
    fn each_address_is_logged_once_in_ten_seconds() {
        let throttle = LogThrottle::default();
        let (first, second) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        let now = Instant::now();
        assert!(throttle.should_log(first, now));
        assert!(!throttle.should_log(first, now + Duration::from_secs(9)));
        assert!(throttle.should_log(second, now));
        assert!(throttle.should_log(first, now + Duration::from_secs(11)));
    }

    #[test]
    fn the_number_of_remembered_addresses_is_limited() {
        let throttle = LogThrottle::default();
        let now = Instant::now();
        let addresses = (0..2 * MAX_ADDRESSES as u32).map(|n| IpAddr::from(n.to_be_bytes()));
        let logged = addresses.filter(|address| throttle.should_log(*address, now));
        assert_eq!(logged.count(), MAX_ADDRESSES);
        let later = now + INTERVAL;
        assert!(throttle.should_log(IpAddr::from([10, 0, 0, 1]), later));
    }
}
