//! Says in the log what is decided about requests, and why they are retried. When a server fails under load, that could be hundreds of lines a second.

use astromesh_core::api::REQUEST_ID_HEADER;
use astromesh_core::text::excerpt;
use hyper::header::{HeaderMap, HeaderValue};
use log::Level;
use parking_lot::Mutex;
use std::fmt;
use std::time::Duration;
use tokio::time::Instant;

/// So many retries in a period are logged at the level `info`, and the others at `debug`.
const LINES: u32 = 10;
const PERIOD: Duration = Duration::from_secs(10);

/// Logs retries at a limited rate.
#[derive(Debug, Default)]
pub struct RetryLog {
    /// When the present period began, and its retries.
    period: Mutex<Option<(Instant, u32)>>,
}

impl RetryLog {
    /// Logs that the request with these headers is retried. `target` is what it asks for, and `cause` names the node or the server that
    /// had it before, with the reason. A retry that `is_routine`, because a node only lacks the target, is logged at the level `debug`.
    pub fn log_retry(&self, headers: &HeaderMap, target: &str, cause: &str, is_routine: bool) {
        let number = (!is_routine).then(|| self.count(Instant::now()));
        let (level, note) = match number {
            Some(..LINES) => (Level::Info, ""),
            Some(LINES) => (
                Level::Info,
                " (for up to 10 s, further retries are logged at the level debug)",
            ),
            _ => (Level::Debug, ""),
        };
        log::log!(
            level,
            "request {} for {} is retried after {cause}{note}",
            id_text(headers.get(REQUEST_ID_HEADER)),
            excerpt(target)
        );
    }

    /// Counts a retry, and returns its number in the period, from 1.
    fn count(&self, now: Instant) -> u32 {
        let mut period = self.period.lock();
        period.take_if(|(start, _)| now.saturating_duration_since(*start) >= PERIOD);
        let (_, count) = period.get_or_insert((now, 0));
        *count = count.saturating_add(1);
        *count
    }
}

/// Logs a decision about the request with these headers, at the level `debug`. The text continues after the id of the request.
pub fn log_decision(headers: &HeaderMap, decision: fmt::Arguments<'_>) {
    log::debug!(
        "request {} {decision}",
        id_text(headers.get(REQUEST_ID_HEADER))
    );
}

/// The id of a request for the log. Clients can choose it.
pub(crate) fn id_text(id: Option<&HeaderValue>) -> String {
    excerpt(id.and_then(|id| id.to_str().ok()).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_period_begins_to_count_anew() {
        let (log, start) = (RetryLog::default(), Instant::now());
        let counts = [0, 1, 9, 10, 11].map(|at| log.count(start + Duration::from_secs(at)));
        assert_eq!(counts, [1, 2, 3, 1, 2]);
    }
}
