//! Distinguishes a cancelled request from a TCP half-close, which `nc -N` sends.
//!
//! Both look the same until something is written to them, which a closed socket answers with a reset. Each response begins with the same
//! bytes, so these are sent early. They go one at a time, because a TCP proxy notices the reset only with its next write.

use crate::https::ClientConnection;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::AsyncWrite;
use tokio::time::{Instant, Sleep, sleep};

const RESPONSE_START: &[u8] = b"HTTP/1.";

/// A quicker response arrives in one piece, which scripts with a single read expect.
const FIRST_CHECK: Duration = Duration::from_millis(20);

const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a request runs on if nothing can be written to its client, because its response has begun and is silent.
const SILENT_TIMEOUT: Duration = Duration::from_secs(4);

/// A connection whose client has closed its sending side.
pub(crate) struct HalfClosed {
    since: Instant,
    next_check: Pin<Box<Sleep>>,
    /// Whether anything was written since.
    pub(crate) has_sent: bool,
    /// How many bytes of the next response the client has already.
    early_bytes: usize,
}

impl HalfClosed {
    pub(crate) fn new() -> Self {
        Self {
            since: Instant::now(),
            next_check: Box::pin(sleep(FIRST_CHECK)),
            has_sent: false,
            early_bytes: 0,
        }
    }

    /// Ready when the client is gone. `is_before_response` says whether the next bytes on the connection are the first of a response.
    pub(crate) fn poll_gone(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut ClientConnection,
        is_before_response: bool,
    ) -> Poll<()> {
        loop {
            ready!(self.next_check.as_mut().poll(context));
            if !matches!(stream.tcp().take_error(), Ok(None)) {
                return Poll::Ready(());
            }
            if is_before_response && let Some(byte) = RESPONSE_START.get(self.early_bytes) {
                match Pin::new(&mut *stream).poll_write(context, &[*byte]) {
                    Poll::Ready(Ok(sent)) => {
                        self.early_bytes += sent;
                        self.has_sent = true;
                    }
                    Poll::Ready(Err(_)) => return Poll::Ready(()),
                    Poll::Pending => {}
                }
            }
            let elapsed = self.since.elapsed();
            if !self.has_sent && elapsed >= SILENT_TIMEOUT {
                return Poll::Ready(());
            }
            self.next_check
                .set(sleep(MAX_CHECK_INTERVAL.min(elapsed / 2)));
        }
    }

    /// Returns how many of the next `length` bytes must not be written again, if any.
    pub(crate) fn take_early_bytes(&mut self, length: usize) -> Option<usize> {
        let bytes = self.early_bytes.min(length);
        self.early_bytes -= bytes;
        (bytes > 0).then_some(bytes)
    }
}
