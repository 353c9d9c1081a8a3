//! How long a request waits for a server with a larger context window, while one with a smaller window is free.

use maia::selector::Changes;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// Agents and many clients give up after a minute or two. Afterwards the usual rules apply, which load no model for a single waiting
/// request. The request that takes the smaller window also shows whether it is still that small.
const MAX_WAIT: Duration = Duration::from_secs(30);

/// The wait is at most this part of `inference_first_byte_timeout`. That ends before each queue's timeout, so no request is rejected
/// because of a window.
const WAIT_DIVISOR: u32 = 4;

/// The time during which one request prefers a larger window. It begins when a server is first passed over.
#[derive(Debug, Default)]
pub(crate) struct WindowWait(OnceLock<Deadline>);

#[derive(Debug)]
struct Deadline {
    at: Instant,
    /// Lets the waiting requests choose again at that time. It ends with the request.
    _timer: JoinSet<()>,
}

impl WindowWait {
    /// The first call begins the wait. `changes` is notified at its end.
    pub(crate) fn is_over(&self, first_byte_timeout: Duration, changes: &Changes) -> bool {
        let deadline = self.0.get_or_init(|| {
            let at = Instant::now() + MAX_WAIT.min(first_byte_timeout / WAIT_DIVISOR);
            let (mut timer, changes) = (JoinSet::new(), changes.clone());
            timer.spawn(async move {
                sleep_until(at).await;
                changes.notify();
            });
            Deadline { at, _timer: timer }
        });
        Instant::now() >= deadline.at
    }
}
