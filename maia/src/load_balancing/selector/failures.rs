//! The failures of a member, for logs and people. They do not decide about its health.

use crate::values::time::Instant;
use std::time::Duration;

/// So many outcomes are kept.
const WINDOW: u32 = u32::BITS;

/// With fewer failures among the last requests, a member was ejected because it is slow.
const SEVERAL: u32 = 3;

/// How long failures are recent.
pub(super) const RECENT: Duration = Duration::from_secs(600);

/// The requests to a member that failed, as this node saw them, and why it gets no requests. See [`MemberLoad::failed`].
///
/// [`MemberLoad::failed`]: crate::selector::MemberLoad::failed
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failures {
    /// How many there were.
    pub total: u64,
    /// The reason of the last one.
    pub last: String,
    /// Why the member was last ejected, or could not be reached. `None` if it has always been healthy.
    pub ejection: Option<String>,
    /// The last outcomes since the first failure, the newest in the lowest bit. A failure is 1.
    window: u32,
    /// How many outcomes there are in `window`.
    outcomes: u32,
    /// The time of the first review after the last failure, and `total` then.
    reviewed: Option<(Instant, u64)>,
}

impl Failures {
    /// How many of the last requests failed, and why, if there were several.
    pub fn recent(&self) -> Option<String> {
        let (failures, outcomes, last) = (self.window.count_ones(), self.outcomes, &self.last);
        let share = match failures == outcomes {
            true => format!("its last {failures}"),
            false => format!("{failures} of its last {outcomes}"),
        };
        (failures >= SEVERAL).then(|| format!("{share} requests failed: {last}"))
    }

    pub(super) fn add(&mut self, reason: &str) {
        self.push(1);
        self.count(reason);
    }

    /// Counts a failure that is not among the recent ones, because a replica has it among its own.
    pub(super) fn count(&mut self, reason: &str) {
        self.total += 1;
        reason.clone_into(&mut self.last);
    }

    /// A request did not fail.
    pub(super) fn add_success(&mut self) {
        if self.outcomes > 0 {
            self.push(0);
        }
    }

    fn push(&mut self, outcome: u32) {
        self.window = self.window << 1 | outcome;
        self.outcomes = WINDOW.min(self.outcomes + 1);
    }

    /// The member gets no requests from now on.
    pub(super) fn eject(&mut self, is_unreachable: bool) {
        let slow = || "its responses take much longer than those of other nodes".to_owned();
        self.ejection = Some(match is_unreachable && !self.last.is_empty() {
            true => self.last.clone(),
            false => self.recent().unwrap_or_else(slow),
        });
    }

    /// The member is healthy again.
    pub(super) fn recover(&mut self) {
        (self.window, self.outcomes) = (0, 0);
    }

    /// Forgets outcomes that are no longer recent.
    pub(super) fn review(&mut self, now: Instant) {
        match self.reviewed {
            Some((failed, total)) if total == self.total => {
                if now.since(failed) > RECENT {
                    self.recover();
                }
            }
            _ => self.reviewed = Some((now, self.total)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `x` is a failure, and `.` a success.
    fn failures(outcomes: &str) -> Failures {
        let mut failures = Failures::default();
        for outcome in outcomes.chars() {
            match outcome {
                'x' => failures.add("HTTP 500"),
                _ => failures.add_success(),
            }
        }
        failures
    }

    #[test]
    fn the_reason_is_what_the_last_requests_came_to() {
        let slow = "its responses take much longer than those of other nodes";
        for (outcomes, is_unreachable, expected) in [
            ("", false, slow),
            ("x...", false, slow),
            ("xxxxx", false, "its last 5 requests failed: HTTP 500"),
            (
                "..xx.xx",
                false,
                "4 of its last 5 requests failed: HTTP 500",
            ),
            ("x", true, "HTTP 500"),
        ] {
            let mut failures = failures(outcomes);
            failures.eject(is_unreachable);
            assert_eq!(failures.ejection.as_deref(), Some(expected), "{outcomes}");
        }
    }

    #[test]
    fn failures_are_recent_for_a_while() {
        let mut failures = failures("xxx");
        assert!(failures.recent().is_some());
        for (seconds, is_recent) in [(0, true), (600, true), (601, false)] {
            failures.review(Instant::after_start(Duration::from_secs(seconds)));
            assert_eq!(failures.recent().is_some(), is_recent, "{seconds}");
        }
        assert_eq!((failures.total, &*failures.last), (3, "HTTP 500"));
    }
}
