//! Keeps the slots of a distant node busy while messages travel.
//!
//! A reserved slot idles for a round trip, which may be longer than its answer. So a gateway has a *window* at such a node, as in TCP: the
//! slots of the node, and as many requests as it finishes in one round trip. While the window has room, a waiting request goes there
//! without a reservation. It arrives when a slot is about to be free, so it is still bound late.
//!
//! The window is a guess from the last answers. It closes as soon as answers stop coming, and reservations take over again.

use crate::network::Network;
use crate::request::target::{Job, Ranking};
use maia::NodeId;
use maia::selector::Candidate;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// Nodes on a LAN are nearer than this, also by Wi-Fi. They have no window.
const MIN_ROUND_TRIP: Duration = Duration::from_millis(8);

/// Answers count as recent for so many round trips.
const RECENT_ROUND_TRIPS: u32 = 3;

/// The most requests that are sent ahead. Each needs a connection, and room in the queue of the node.
const MAX_AHEAD: usize = 256;

/// A new answer has this share of the mean run time, so one long answer outweighs many short ones.
const SMOOTHING: u32 = 8;

/// From so many windows on, those without a request are evicted.
const MAX_WINDOWS: usize = 1_024;

#[derive(Debug, Default)]
pub(crate) struct Window {
    state: Mutex<State>,
    /// The reservations of several clients take turns.
    turn: tokio::sync::Mutex<()>,
    request_ended: Notify,
}

#[derive(Debug, Default)]
struct State {
    round_trip: Duration,
    slots: usize,
    /// The requests that this gateway has at the node.
    sent: usize,
    /// Those of other gateways, as of the last response.
    others: usize,
    /// How long an answer keeps its slot, as a moving average.
    run_time: Option<Duration>,
    /// When the last answers have ended, the oldest first.
    finished: VecDeque<Instant>,
}

/// Counts a request in its window until it is dropped.
#[derive(Debug)]
pub(crate) struct WindowSlot(Arc<Window>);

/// The windows of this gateway, by node and [kind](Job::kind) of request.
#[derive(Debug)]
pub(crate) struct Windows {
    network: Arc<Network>,
    windows: Mutex<BTreeMap<(NodeId, String), Arc<Window>>>,
}

impl Windows {
    pub(crate) fn new(network: &Arc<Network>) -> Self {
        Self {
            network: Arc::clone(network),
            windows: Mutex::default(),
        }
    }

    /// Counts a request that is sent to `node` now. `None` if that is near, or has no slots.
    pub(crate) fn enter_window(
        &self,
        node: &Candidate<'_>,
        job: &Job<'_>,
        target: &impl Ranking,
    ) -> Option<WindowSlot> {
        node.slots?;
        let round_trip = self.network.link(node).round_trip();
        if round_trip < MIN_ROUND_TRIP {
            return None;
        }
        let slots = target.concurrency_limit(node)?;
        let window = self.get_or_add(node.id(), job.kind.clone());
        let mut state = window.state.lock();
        state.round_trip = round_trip;
        state.slots = slots as usize;
        state.sent += 1;
        drop(state);
        Some(WindowSlot(window))
    }

    pub(crate) fn get(&self, node: &NodeId, kind: String) -> Option<Arc<Window>> {
        self.windows.lock().get(&(node.clone(), kind)).cloned()
    }

    fn get_or_add(&self, node: &NodeId, kind: String) -> Arc<Window> {
        let mut windows = self.windows.lock();
        if windows.len() >= MAX_WINDOWS {
            windows.retain(|_, window| Arc::strong_count(window) > 1);
        }
        Arc::clone(windows.entry((node.clone(), kind)).or_default())
    }
}

impl Window {
    /// Whether a request would be sent ahead now.
    pub(crate) fn has_room(&self) -> bool {
        let state = self.state.lock();
        state.sent < state.size()
    }

    /// Waits until a request may be sent ahead. Returns `None` as soon as the window is closed.
    pub(crate) async fn acquire(self: &Arc<Self>) -> Option<WindowSlot> {
        let _turn = self.turn.lock().await;
        loop {
            let request_ended = self.request_ended.notified();
            let round_trip = {
                let mut state = self.state.lock();
                match state.size() {
                    0 => return None,
                    size if state.sent < size => {
                        state.sent += 1;
                        return Some(WindowSlot(Arc::clone(self)));
                    }
                    _ => state.round_trip,
                }
            };
            drop(timeout(round_trip, request_ended).await);
        }
    }
}

impl State {
    /// How many requests this gateway may have at the node without reservations. 0 if the window is closed.
    fn size(&self) -> usize {
        match self.ahead() {
            0 => 0,
            ahead => self.slots.saturating_add(ahead).saturating_sub(self.others),
        }
    }

    /// How many requests the node finishes in one round trip. It must have finished as many lately: the present ones may be longer.
    fn ahead(&self) -> usize {
        let Some(run_time) = self.run_time else {
            return 0;
        };
        let by_speed =
            self.round_trip.as_micros() * self.slots as u128 / run_time.as_micros().max(1);
        let is_old = |at: &Instant| at.elapsed() > self.round_trip * RECENT_ROUND_TRIPS;
        let recent = self.finished.len() - self.finished.partition_point(is_old);
        by_speed.min(recent as u128) as usize
    }
}

impl WindowSlot {
    /// The node has so many requests of other gateways.
    pub(crate) fn report_others(&self, others: u32) {
        self.0.state.lock().others = others as usize;
    }

    /// The whole answer has arrived after this time, which includes no wait in a queue.
    pub(crate) fn finish(self, took: Duration) {
        let mut state = self.0.state.lock();
        let run_time = took.saturating_sub(state.round_trip);
        let mean = state.run_time.unwrap_or(run_time);
        state.run_time = Some(mean - mean / SMOOTHING + run_time / SMOOTHING);
        if state.finished.len() == MAX_AHEAD {
            state.finished.pop_front();
        }
        state.finished.push_back(Instant::now());
    }
}

impl Drop for WindowSlot {
    fn drop(&mut self) {
        self.0.state.lock().sent -= 1;
        self.0.request_ended.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use tokio::time::sleep;

    const ROUND_TRIP: Duration = Duration::from_millis(200);

    /// The window at a node with four slots, which has just finished answers of these lengths.
    fn after_answers(millis: &[u64]) -> Arc<Window> {
        let window = Arc::new(Window::default());
        *window.state.lock() = State {
            round_trip: ROUND_TRIP,
            slots: 4,
            sent: millis.len(),
            ..State::default()
        };
        for millis in millis {
            WindowSlot(Arc::clone(&window)).finish(ROUND_TRIP + Duration::from_millis(*millis));
        }
        window
    }

    fn fill(window: &Arc<Window>) -> Vec<WindowSlot> {
        std::iter::from_fn(|| window.acquire().now_or_never()?).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_window_has_the_slots_and_the_answers_of_one_round_trip() {
        for (answers, size) in [
            (&[50; 30][..], 20),
            (&[400; 30], 6),
            // Few answers show little.
            (&[50; 2], 6),
            (&[900; 30], 0),
            (&[20_000, 50, 50, 50, 50], 0),
            (&[], 0),
        ] {
            assert_eq!(fill(&after_answers(answers)).len(), size, "{answers:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_requests_of_other_gateways_take_room() {
        let window = after_answers(&[50; 30]);
        fill(&window)[0].report_others(15);
        assert_eq!(fill(&window).len(), 5);
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_window_admits_the_next_request_or_closes_without_answers() {
        let window = after_answers(&[50; 30]);
        let mut sent = fill(&window);
        let end_one = async {
            sleep(ROUND_TRIP / 2).await;
            sent.pop();
        };
        let (next, ()) = tokio::join!(window.acquire(), end_one);
        assert!(next.is_some());
        let start = Instant::now();
        assert!(window.acquire().await.is_none());
        assert_eq!(start.elapsed(), ROUND_TRIP * RECENT_ROUND_TRIPS);
    }
}
