//! Whether this node accepts requests, and how it stops accepting them without losing one.

mod drain;

use astromesh_core::clock;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};
use tokio::sync::watch;
use tokio::time::Instant;

/// Whether this node accepts requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// It does.
    Running,
    /// It runs those that still arrive, but has told the others to send no more.
    Draining,
    /// It has left the mesh and rejects them.
    Left,
}

/// A load balancer whose next check is late by this time is gone. Scripts that wait for a node ask only until it is ready.
const LATE_CHECK: Duration = Duration::from_millis(1_500);

/// During a shutdown, requests of other nodes are accepted for this time. By then the members of the mesh send no more. A node with static
/// peers does not know of the shutdown: its requests are rejected, and it sends them to another peer.
const NOTICE: Duration = Duration::from_secs(1);

/// Why a request gets 503 after [`Lifecycle::close_queues`].
pub const QUEUES_CLOSED: &str =
    "this node has stopped while the request waited for a slot; nothing was run, so send it again";

/// The phase, and when another node last sent a request.
#[derive(Debug)]
pub struct Lifecycle {
    start: Instant,
    start_time: SystemTime,
    phase: AtomicU8,
    /// When the node was told to stop, plus 1; 0 if it was not.
    stopped_millis: AtomicU64,
    are_queues_closed: watch::Sender<bool>,
    last_forwarded_millis: AtomicU64,
    /// When a load balancer last asked for `/readyz`, plus 1; 0 for never.
    last_check_millis: AtomicU64,
    /// The time between two such checks. Several balancers may ask, so it shrinks slowly.
    check_interval_millis: AtomicU64,
}

impl Default for Lifecycle {
    fn default() -> Self {
        Self {
            start: Instant::now(),
            start_time: clock::now(),
            phase: AtomicU8::new(Phase::Running as u8),
            stopped_millis: AtomicU64::new(0),
            are_queues_closed: watch::Sender::new(false),
            last_forwarded_millis: AtomicU64::new(0),
            last_check_millis: AtomicU64::new(0),
            check_interval_millis: AtomicU64::new(0),
        }
    }
}

impl Lifecycle {
    /// The present phase.
    pub fn phase(&self) -> Phase {
        match self.phase.load(Ordering::Acquire) {
            phase if phase == Phase::Running as u8 => Phase::Running,
            phase if phase == Phase::Draining as u8 => Phase::Draining,
            _ => Phase::Left,
        }
    }

    /// Enters another phase.
    pub fn enter(&self, phase: Phase) {
        self.phase.store(phase as u8, Ordering::Release);
    }

    /// Records that the process is about to end.
    pub fn stop(&self) {
        let millis = self.uptime_millis() + 1;
        self.stopped_millis.store(millis, Ordering::Relaxed);
    }

    /// Whether the process is about to end.
    pub fn is_stopping(&self) -> bool {
        self.stopped_millis.load(Ordering::Relaxed) > 0
    }

    /// Ends the wait of all requests for a slot, because the process ends before they would be answered.
    pub fn close_queues(&self) {
        self.are_queues_closed.send_replace(true);
    }

    /// Waits until no request may wait for a slot any longer.
    pub async fn queues_closed(&self) {
        let mut closed = self.are_queues_closed.subscribe();
        drop(closed.wait_for(|is_closed| *is_closed).await);
    }

    /// Whether connections should close after the present request, because the node is draining or about to end.
    pub fn closes_connections(&self) -> bool {
        self.phase() == Phase::Draining || self.is_stopping()
    }

    /// Whether requests of other nodes are rejected, because the node would never be idle otherwise.
    pub fn rejects_nodes(&self) -> bool {
        let stopped = self.stopped_millis.load(Ordering::Relaxed);
        stopped > 0 && self.uptime() > Duration::from_millis(stopped) + NOTICE
    }

    /// Returns what the clock of the system showed when the node started.
    pub fn start_time(&self) -> SystemTime {
        self.start_time
    }

    /// Returns how long the node has been running.
    pub fn uptime(&self) -> Duration {
        self.start.elapsed()
    }

    /// Records that a load balancer asks whether this node accepts requests.
    pub fn record_check(&self) {
        self.record_check_at(self.uptime_millis() + 1);
    }

    fn record_check_at(&self, millis: u64) {
        let last = self.last_check_millis.swap(millis, Ordering::Relaxed);
        if last > 0 {
            let known = self.check_interval_millis.load(Ordering::Relaxed);
            let interval = millis.saturating_sub(last).max(known / 4 * 3);
            self.check_interval_millis
                .store(interval, Ordering::Relaxed);
        }
    }

    /// Whether a load balancer sends requests here. It notices only with its next check that it is to send them elsewhere.
    pub fn is_behind_balancer(&self) -> bool {
        self.was_checked_before(self.uptime())
    }

    fn was_checked_before(&self, uptime: Duration) -> bool {
        let last = self.last_check_millis.load(Ordering::Relaxed);
        let interval = self.check_interval_millis.load(Ordering::Relaxed);
        last > 0 && uptime < Duration::from_millis(last + 2 * interval) + LATE_CHECK
    }

    /// Records that another node has forwarded a request to this one.
    pub fn record_forwarded(&self) {
        let millis = self.uptime_millis();
        self.last_forwarded_millis.store(millis, Ordering::Relaxed);
    }

    fn uptime_millis(&self) -> u64 {
        self.uptime().as_millis() as u64
    }

    /// Returns how long ago another node last forwarded a request, or else how long the node has been running.
    pub fn since_forwarded(&self) -> Duration {
        let last = Duration::from_millis(self.last_forwarded_millis.load(Ordering::Relaxed));
        self.uptime().saturating_sub(last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_balancer_is_one_that_goes_on_asking() {
        let is_checked = |checks: &[u64], stopped: u64| {
            let lifecycle = Lifecycle::default();
            checks.iter().for_each(|at| lifecycle.record_check_at(*at));
            lifecycle.was_checked_before(Duration::from_millis(stopped))
        };
        for (checks, stopped, expected) in [
            (&[][..], 10, false),
            (&[100], 1_000, true),
            (&[100], 2_000, false),
            // Until the node was ready.
            (&[100, 200, 300], 3_000, false),
            (&[100, 10_100, 20_100], 30_000, true),
            (&[100, 10_100, 20_100], 45_000, false),
            // Two balancers.
            (&[100, 110, 10_100, 10_110, 20_100, 20_110], 30_000, true),
        ] {
            assert_eq!(is_checked(checks, stopped), expected, "{checks:?}");
        }
    }
}
