//! Finds out whether a server answers health checks while it works on a request. Some do one thing at a time.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A request must be open so long before and after a check. Otherwise the server may have answered that between two requests.
const MARGIN: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(crate) struct BusyWatch {
    answers_while_busy: AtomicBool,
    /// The starts of the requests that may be open, the oldest first.
    requests: Mutex<Vec<Weak<Instant>>>,
}

impl BusyWatch {
    pub(crate) fn answers_while_busy(&self) -> bool {
        self.answers_while_busy.load(Ordering::Relaxed)
    }

    /// A request is open until the result is dropped.
    pub(crate) fn begin(&self, start: Instant) -> Arc<Instant> {
        let start = Arc::new(start);
        let mut requests = self.requests.lock();
        if requests.len() == requests.capacity() {
            requests.retain(|it| it.strong_count() > 0);
            let open = requests.len();
            requests.reserve(open);
        }
        requests.push(Arc::downgrade(&start));
        start
    }

    /// When the oldest open request began.
    pub(crate) fn busy_since(&self) -> Option<Instant> {
        self.requests
            .lock()
            .iter()
            .find_map(Weak::upgrade)
            .map(|start| *start)
    }

    /// The server has just answered a check that was sent at the time `asked`.
    pub(crate) async fn record_answer(&self, asked: Instant) {
        let is_at_work = || {
            self.busy_since()
                .is_some_and(|since| since + MARGIN <= asked)
        };
        if self.answers_while_busy() || !is_at_work() {
            return;
        }
        sleep(MARGIN).await;
        self.answers_while_busy
            .fetch_or(is_at_work(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_answer_in_the_middle_of_a_request_counts() {
        for (before, after, counts) in [(1, 5_000, false), (5_000, 1, false), (500, 500, true)] {
            let watch = BusyWatch::default();
            let request = watch.begin(Instant::now());
            sleep(Duration::from_millis(before)).await;
            let next_request = async {
                sleep(Duration::from_millis(after)).await;
                drop(request);
                watch.begin(Instant::now())
            };
            tokio::join!(watch.record_answer(Instant::now()), next_request);
            assert_eq!(watch.answers_while_busy(), counts, "{before}, {after}");
        }
    }
}
