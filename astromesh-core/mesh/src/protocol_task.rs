//! Where the protocol runs: on a thread of its own, because requests must not delay heartbeats.

use futures_util::future::BoxFuture;
use std::thread::{self, JoinHandle};
use std::{fmt, io};

/// The future of the protocol before its start, and its thread afterwards.
pub(crate) struct ProtocolTask {
    future: Option<BoxFuture<'static, ()>>,
    /// False on a paused clock, which waits for no other thread.
    needs_thread: bool,
    thread: Option<JoinHandle<()>>,
}

impl ProtocolTask {
    pub(crate) fn new(future: BoxFuture<'static, ()>, needs_thread: bool) -> Self {
        Self {
            future: Some(future),
            needs_thread,
            thread: None,
        }
    }

    /// Runs the future until it ends. Further calls have no effect.
    pub(crate) fn start(&mut self) -> io::Result<()> {
        let Some(future) = self.future.take() else {
            return Ok(());
        };
        if !self.needs_thread {
            tokio::spawn(future);
            return Ok(());
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let thread = thread::Builder::new().name("membership".to_owned());
        self.thread = Some(thread.spawn(move || {
            runtime.block_on(future);
            // A name server may never answer.
            runtime.shutdown_background();
        })?);
        Ok(())
    }

    /// Waits until the thread has ended, if there is one.
    pub(crate) fn wait(&mut self) {
        if let Some(thread) = self.thread.take() {
            // A panic of the thread has been reported there.
            drop(thread.join());
        }
    }
}

impl fmt::Debug for ProtocolTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProtocolTask")
            .field("thread", &self.thread)
            .finish_non_exhaustive()
    }
}
