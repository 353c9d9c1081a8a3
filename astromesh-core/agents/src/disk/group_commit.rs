//! Group commit: requests that wait for the disk at the same time share one write. A disk that hangs then holds one thread, and not
//! one for each request.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

/// Runs one write at a time. Each write must store the changes of all callers.
#[derive(Debug, Default)]
pub(crate) struct GroupCommit {
    writing: Arc<Mutex<()>>,
    writes_begun: AtomicU64,
}

impl GroupCommit {
    /// Returns when a write has ended that began after this call: `write`, or the write of another caller. A write that has begun goes
    /// on if its caller stops waiting.
    pub(crate) async fn run(&self, write: impl FnOnce() + Send + 'static) {
        let earlier = self.writes_begun.load(Ordering::SeqCst);
        let writing = Arc::clone(&self.writing).lock_owned().await;
        if self.writes_begun.load(Ordering::SeqCst) == earlier {
            self.writes_begun.store(earlier + 1, Ordering::SeqCst);
            let written = spawn_blocking(move || {
                write();
                drop(writing);
            });
            // It fails only if the runtime ends.
            drop(written.await);
        }
    }
}
