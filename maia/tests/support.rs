//! Helpers for the tests that are written as programs are: with `?`, and on the real clock.

use std::time::Duration;
use tokio::time::{sleep, timeout};

pub(crate) type Result<T = (), E = Box<dyn std::error::Error + Send + Sync>> =
    std::result::Result<T, E>;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// Waits until `holds` returns true.
pub(crate) async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let condition = async {
        while !holds() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, condition).await.expect(what);
}

/// Returns `future`, which programs await in spawned tasks. So it must be `Send`.
pub(crate) fn spawnable<F: Future + Send>(future: F) -> F {
    future
}
