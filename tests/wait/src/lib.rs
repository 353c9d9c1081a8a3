//! Waits for conditions, and sizes searches. All times are on tokio's clock, so they are virtual in a test that has paused it.

mod search;

pub use search::{sample, search_size};

use std::fmt::Debug;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;
use tokio::runtime::Builder;
use tokio::time::{Instant, sleep};

/// A timeout that a busy machine does not reach.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Repeats `check` until it succeeds, and returns what it has found. Fails with `what` after [`PATIENCE`].
///
/// `check` is a closure that returns a `bool`, or an async closure that returns a `bool`, an `Option` or a `Result`. The last error
/// is part of the message: see [`ok_if`].
pub async fn eventually<C: Check<Kind>, Kind>(what: &str, mut check: C) -> C::Found {
    let begun = Instant::now();
    loop {
        let waited = begun.elapsed();
        match check.run().await {
            Ok(found) => return found,
            Err(seen) => assert!(waited < PATIENCE, "not within {PATIENCE:?}: {what}{seen}"),
        }
        // Checks cost processor time, also on a paused clock. So they become rarer in a long wait.
        sleep((waited / 16).clamp(Duration::from_millis(10), Duration::from_millis(250))).await;
    }
}

/// [`eventually`] for a test without a runtime of tokio.
pub fn eventually_blocking<C: Check<Kind>, Kind>(what: &str, check: C) -> C::Found {
    let runtime = Builder::new_current_thread().enable_time().build();
    let runtime = runtime.expect("a runtime with only a timer needs nothing of the system");
    runtime.block_on(eventually(what, check))
}

/// The result of a check that has looked at `seen`. [`eventually`] returns it, or shows it if the condition never holds.
pub fn ok_if<T>(condition: bool, seen: T) -> Result<T, T> {
    if condition { Ok(seen) } else { Err(seen) }
}

/// A closure for [`eventually`]. `Kind` only tells the implementations apart.
pub trait Check<Kind> {
    /// What a successful check returns.
    type Found;

    /// Checks once. The error is appended to the message of a timeout.
    fn run(&mut self) -> impl Future<Output = Result<Self::Found, String>>;
}

impl<F: FnMut() -> bool> Check<()> for F {
    type Found = ();

    async fn run(&mut self) -> Result<(), String> {
        self().into_result()
    }
}

impl<F: AsyncFnMut() -> O, O: Outcome> Check<(O,)> for F {
    type Found = O::Found;

    async fn run(&mut self) -> Result<O::Found, String> {
        self().await.into_result()
    }
}

/// What a [`Check`] may return.
pub trait Outcome {
    /// What it has in case of success.
    type Found;

    /// The error is appended to the message of a timeout.
    fn into_result(self) -> Result<Self::Found, String>;
}

impl Outcome for bool {
    type Found = ();

    fn into_result(self) -> Result<(), String> {
        self.then_some(()).into_result()
    }
}

impl<T> Outcome for Option<T> {
    type Found = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(String::new)
    }
}

impl<T, E: Debug> Outcome for Result<T, E> {
    type Found = T;

    fn into_result(self) -> Result<T, String> {
        self.map_err(|seen| format!("; last seen: {seen:?}"))
    }
}

/// Asserts that `holds` returns true within `limit`, which only a benchmark or a test on a paused clock can rely on. Returns the time
/// before the last check, which is about zero if the first check succeeds.
pub async fn within(limit: Duration, what: &str, mut holds: impl AsyncFnMut() -> bool) -> Duration {
    let begun = Instant::now();
    loop {
        // The time is read before the check, so a slow check that succeeds does not count as late.
        let taken = begun.elapsed();
        if holds().await {
            return taken;
        }
        assert!(taken < limit, "not within {limit:?}: {what}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Checks `holds` up to a hundred times in the time `span`. Fails with `what` if it returns false.
pub async fn throughout(span: Duration, what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let begun = Instant::now();
    while begun.elapsed() < span {
        let after = begun.elapsed();
        assert!(holds().await, "no longer true after {after:?}: {what}");
        sleep((span / 100).max(Duration::from_millis(50))).await;
    }
}

/// Polls a future until it has waited so often, and drops it. Returns whether it has ended before.
pub async fn drop_after(awaits: usize, future: impl Future) -> bool {
    let (mut future, mut left) = (pin!(future), awaits);
    let polled = poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(_) => Poll::Ready(true),
        Poll::Pending if left == 0 => Poll::Ready(false),
        Poll::Pending => {
            left -= 1;
            Poll::Pending
        }
    });
    polled.await
}
