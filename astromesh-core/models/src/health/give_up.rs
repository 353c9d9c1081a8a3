//! When a node gives up a request that its server has, because that server is down.
//!
//! Ending a request helps only if another server can take it over. Otherwise the client loses nothing by waiting, since the server may
//! only be slow.

use crate::health::Health;
use crate::health::record::Outage;
use crate::request::Wanted;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a request must have been silent before a failed health check ends it.
const SILENCE: Duration = Duration::from_secs(1);

/// How long a server accepts no connections until its silent answers end in any case. When vLLM is stopped, it closes its port, and waits
/// until its clients close their connections.
const STOPPED_FOR: Duration = Duration::from_secs(5);

/// How long a server is stalled until its requests end in any case.
const STALLED_FOR: Duration = Duration::from_secs(120);

/// How often a request looks for another server during an outage.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// Says whether another server than the present one is ready for such a request, on this node or on another one.
pub(crate) type HasOtherServer = Arc<dyn Fn(&Wanted) -> bool + Send + Sync>;

impl Health {
    /// Why the server gets no such requests, if it has stalled. `can_move` says whether another server can take them.
    pub(crate) fn stall(&self, wanted: &Wanted, can_move: impl Fn() -> bool) -> Option<String> {
        stall(&self.record.outage(wanted)?, can_move)
    }

    /// Waits until [`Self::stall`] has a reason.
    pub(crate) async fn wait_for_stall(
        &self,
        wanted: &Wanted,
        can_move: impl Fn() -> bool,
    ) -> String {
        self.wait_for(wanted, |outage| stall(outage, &can_move))
            .await
    }

    /// Waits until the server does not answer health checks any more, while `can_move` says that another one can take the request.
    pub(crate) async fn wait_until_lost(&self, wanted: &Wanted, can_move: impl Fn() -> bool) {
        let start = Instant::now();
        let is_lost = |outage: &Outage| (self.is_lost(outage, start) && can_move()).then_some(());
        self.wait_for(wanted, is_lost).await;
    }

    /// Waits until an answer is to end that has been silent since `start`, and returns why. `can_move` says whether another server can
    /// continue it.
    pub(crate) async fn wait_until_down(
        &self,
        wanted: &Wanted,
        start: Instant,
        can_move: impl Fn() -> bool,
    ) -> &'static str {
        let reason = |outage: &Outage| {
            let is_stopped = |since: Instant| since.max(start).elapsed() >= STOPPED_FOR;
            if outage.closed_since.is_some_and(is_stopped) {
                return Some("the model server no longer accepts connections");
            }
            if self.is_lost(outage, start) && can_move() {
                return Some("the model server no longer responds");
            }
            stall(outage, &can_move).map(|_| "the model server has stalled")
        };
        self.wait_for(wanted, reason).await
    }

    /// Whether a health check has failed that the server should have answered, while a request has been silent since `start`. The system of
    /// a frozen server keeps its connections open.
    fn is_lost(&self, outage: &Outage, start: Instant) -> bool {
        self.answers_while_busy()
            && outage
                .unreachable_at
                .is_some_and(|at| at >= start + SILENCE)
    }

    /// Waits until `decide` returns something for an outage that concerns such requests.
    async fn wait_for<T>(&self, wanted: &Wanted, decide: impl Fn(&Outage) -> Option<T>) -> T {
        loop {
            let news = self.record.next_outage();
            let Some(outage) = self.record.outage(wanted) else {
                news.await;
                continue;
            };
            if let Some(result) = decide(&outage) {
                return result;
            }
            tokio::select! {
                () = news => {}
                () = sleep(LOOK_INTERVAL) => {}
            }
        }
    }
}

fn stall(outage: &Outage, can_move: impl Fn() -> bool) -> Option<String> {
    let (since, reason) = outage.stall.as_ref()?;
    (since.elapsed() >= STALLED_FOR || can_move()).then(|| reason.clone())
}
