//! What a pool knows of the link to another node: its round trip, its signs of life, and the handshakes in progress.

use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The round trip is the shortest of so many samples. The others include time in queues.
const SAMPLES: usize = 8;

/// No link counts as longer, so that a pause does not stretch the timeouts after it.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(1);

/// So many connections to a near node open at once, and one more for each millisecond of the round trip. A distant node thus gets as many
/// in a second.
const HANDSHAKES: u32 = 16;

/// The permits that the handshakes of a link share. Each takes as many as its limit leaves it.
const HANDSHAKE_PERMITS: u32 = 1 << 16;

/// An extension of a request that its node answers at once, and that may run twice. The time until the response is a sample of the round trip.
#[derive(Clone, Copy, Debug)]
pub struct MeasuresRoundTrip;

/// The link to one node. All connections to it share this.
#[derive(Debug)]
pub struct NodeLink {
    round_trips: Mutex<VecDeque<Duration>>,
    has_progress: AtomicBool,
    handshakes: Arc<Semaphore>,
}

impl Default for NodeLink {
    fn default() -> Self {
        Self {
            round_trips: Mutex::default(),
            has_progress: AtomicBool::new(false),
            handshakes: Arc::new(Semaphore::new(HANDSHAKE_PERMITS as usize)),
        }
    }
}

impl NodeLink {
    /// The time of a short request on an open connection. Zero until one has been [measured](MeasuresRoundTrip).
    pub fn round_trip(&self) -> Duration {
        let shortest = self.round_trips.lock().iter().min().copied();
        shortest.unwrap_or_default().min(MAX_ROUND_TRIP)
    }

    /// Extends a `timeout` for a near node by the round trips for TCP, TLS and a request.
    pub fn extend(&self, timeout: Duration) -> Duration {
        timeout.saturating_add(3 * self.round_trip())
    }

    /// Whether bytes have arrived or an upload has advanced since the last call, on any connection.
    pub fn take_progress(&self) -> bool {
        self.has_progress.swap(false, Ordering::Relaxed)
    }

    pub(super) fn record_progress(&self) {
        // A write for each token would move the value between the caches of the cores.
        if !self.has_progress.load(Ordering::Relaxed) {
            self.has_progress.store(true, Ordering::Relaxed);
        }
    }

    pub(super) fn record_round_trip(&self, time: Duration) {
        let mut samples = self.round_trips.lock();
        samples.push_front(time);
        samples.truncate(SAMPLES);
    }

    /// Waits until a further connection may begin to open.
    pub(super) async fn begin_handshake(&self) -> OwnedSemaphorePermit {
        let limit = HANDSHAKES + self.round_trip().as_millis() as u32;
        let permit = Arc::clone(&self.handshakes).acquire_many_owned(HANDSHAKE_PERMITS / limit);
        permit.await.expect("nothing closes the semaphore")
    }
}
