//! Lets a request finish after its caller has given up.
//!
//! On a slow link, a new connection with TLS takes longer than a request may. If the connection were closed then, the next request would
//! fail in the same way. So the request goes on for a while, and leaves its connection in the pool.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::timeout;

/// A future that runs for up to `time` more if it is dropped between its first poll and its end.
pub(super) struct Linger<F: Future<Output: Send> + Send + 'static> {
    future: Option<Pin<Box<F>>>,
    time: Duration,
    has_begun: bool,
}

impl<F: Future<Output: Send> + Send + 'static> Linger<F> {
    pub(super) fn new(time: Duration, future: F) -> Self {
        Self {
            future: Some(Box::pin(future)),
            time,
            has_begun: false,
        }
    }
}

impl<F: Future<Output: Send> + Send + 'static> Future for Linger<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        self.has_begun = true;
        let future = self.future.as_mut();
        let future = future.expect("no future is polled after its end");
        let output = ready!(future.as_mut().poll(context));
        self.future = None;
        Poll::Ready(output)
    }
}

impl<F: Future<Output: Send> + Send + 'static> Drop for Linger<F> {
    fn drop(&mut self) {
        let (future, time) = (self.future.take().filter(|_| self.has_begun), self.time);
        if let (Some(future), Ok(runtime)) = (future, Handle::try_current()) {
            runtime.spawn(async move { drop(timeout(time, future).await) });
        }
    }
}
