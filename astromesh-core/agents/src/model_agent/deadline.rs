//! The time that a run with a model has, and how much of it may go to a rate limit.

use crate::run::error::RunError;
use hyper::StatusCode;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The client must get the error to learn that the run has acted. Clients and proxies often wait
/// 30 or 60 s, and a graceful shutdown waits 55 s.
const MAX_RATE_LIMIT_WAIT: Duration = Duration::from_secs(25);

const FIRST_PAUSE: Duration = Duration::from_secs(1);

/// The end of the time for one run. It limits each wait, so a run that misses it keeps its steps.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline {
    pub(super) end: Instant,
    timeout: Duration,
}

impl Deadline {
    pub(super) fn after(timeout: Duration) -> Self {
        Self {
            end: Instant::now() + timeout,
            timeout,
        }
    }

    /// Waits for a part of the run. After the deadline, that does not begin.
    pub(super) async fn wait<T>(
        self,
        part: impl Future<Output = Result<T, RunError>>,
    ) -> Result<T, RunError> {
        if Instant::now() < self.end
            && let Ok(result) = timeout_at(self.end, part).await
        {
            return result;
        }
        Err(RunError::timeout(self.timeout))
    }

    /// The pause before a model is asked again that has failed with `error`, after pauses that add
    /// up to `waited`. `None` if that is no rate limit, or lasts too long.
    pub(super) fn rate_limit_pause(self, error: &RunError, waited: Duration) -> Option<Duration> {
        if error.status != StatusCode::TOO_MANY_REQUESTS || error.is_final {
            return None;
        }
        let time_left = MAX_RATE_LIMIT_WAIT.saturating_sub(waited);
        let backoff = (waited + FIRST_PAUSE).min(time_left);
        let pause = backoff.max(retry_after(error).unwrap_or_default());
        if pause.is_zero() || pause > time_left || Instant::now() + pause >= self.end {
            return None;
        }
        Some(pause)
    }
}

fn retry_after(error: &RunError) -> Option<Duration> {
    let seconds = error.retry_after.as_ref()?.to_str().ok()?.parse().ok()?;
    Duration::try_from_secs_f64(seconds).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_short_rate_limit_is_waited_out_within_the_timeout() {
        for (status, retry_after, timeout, expected) in [
            (429, "", 120, &[1, 2, 4, 8, 10][..]),
            (429, "0", 10, &[1, 2, 4]),
            (429, "10", 120, &[10, 11]),
            (429, "25", 20, &[]),
            (429, "1e18", 120, &[]),
            (502, "1", 120, &[]),
        ] {
            let mut error = RunError::new(StatusCode::from_u16(status).expect("a status"), "");
            error.retry_after = retry_after.parse().ok();
            let deadline = Deadline::after(Duration::from_secs(timeout));
            let mut pauses = Vec::<u64>::new();
            while let Some(pause) =
                deadline.rate_limit_pause(&error, Duration::from_secs(pauses.iter().sum()))
            {
                pauses.push(pause.as_secs());
                tokio::time::sleep(pause).await;
            }
            assert_eq!(pauses, expected, "{status} {retry_after} {timeout}");
        }
    }
}
