//! Group commit: requests that wait for the disk at the same time share one write. A disk that hangs then holds one thread, and not
//! one for each request. Once a write is late, requests do not wait for the disk until a write has been quick again.

use crate::storage::disk::WRITE_TIMEOUT;
use futures_util::FutureExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

/// Runs one write at a time. Each write must store the changes of all callers.
#[derive(Debug, Default)]
pub struct GroupCommit {
    writing: Arc<Mutex<()>>,
    writes_begun: AtomicU64,
    is_late: Arc<AtomicBool>,
}

impl GroupCommit {
    /// Waits for a write that begins after this call: `write`, or the write of another caller. Returns whether that has ended by the
    /// `deadline`. If not, the changes may need another call.
    pub async fn run(&self, deadline: Instant, write: impl FnOnce() + Send + 'static) -> bool {
        let written = self.write(write);
        if self.is_late() {
            // This begins a write, unless one still hangs.
            return written.now_or_never().is_some();
        }
        let is_in_time = timeout_at(deadline, written).await.is_ok();
        self.is_late.fetch_or(!is_in_time, Ordering::Relaxed);
        is_in_time
    }

    async fn write(&self, write: impl FnOnce() + Send + 'static) {
        let earlier = self.writes_begun.load(Ordering::SeqCst);
        let writing = Arc::clone(&self.writing).lock_owned().await;
        if self.writes_begun.load(Ordering::SeqCst) != earlier {
            return;
        }
        self.writes_begun.store(earlier + 1, Ordering::SeqCst);
        let (begin, is_late) = (Instant::now(), Arc::clone(&self.is_late));
        let written = spawn_blocking(move || {
            write();
            is_late.store(begin.elapsed() >= WRITE_TIMEOUT, Ordering::Relaxed);
            drop(writing);
        });
        // It fails only if the runtime ends.
        drop(written.await);
    }

    /// Whether the last write has taken too long, or still does.
    pub fn is_late(&self) -> bool {
        self.is_late.load(Ordering::Relaxed)
    }
}
