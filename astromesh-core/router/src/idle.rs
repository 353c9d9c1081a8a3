//! Waits until nothing is routed any more, so that a node can leave without losing a request.

use crate::Router;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

impl Router {
    /// Waits until no request is in flight, `is_idle` returns true, and no other node has forwarded a request for `quiet`. Gives
    /// up after `limit`.
    pub async fn wait_until_idle(
        &self,
        quiet: Duration,
        limit: Duration,
        is_idle: impl Fn() -> bool,
    ) {
        let start = Instant::now();
        let is_quiet = || {
            start.elapsed() >= quiet
                && self.context.lifecycle.since_forwarded() >= quiet
                && is_idle()
        };
        let idle = async {
            while self.context.loads.total() > 0 || !is_quiet() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        if timeout(limit, idle).await.is_err() {
            let left = self.context.loads.total();
            log::warn!("{left} requests did not finish within {limit:?}");
        }
    }
}
