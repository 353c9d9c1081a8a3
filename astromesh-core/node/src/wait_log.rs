//! Says in the log what a node waits for while it drains, leaves or stops. Otherwise an operator would take it for hung, and kill it.

use std::pin::pin;
use std::time::Duration;
use tokio::time::timeout;

/// The log target. Operators' filters name it, so it does not follow the module path.
const LOG: &str = "astromeshd::daemon";

/// A shorter wait is not logged.
const FIRST_LINE: Duration = Duration::from_secs(1);

const INTERVAL: Duration = Duration::from_secs(5);

/// Awaits a step. While that takes long, the log says what is `awaited`.
pub(crate) async fn logged<T>(step: impl Future<Output = T>, awaited: impl Fn() -> String) -> T {
    let mut step = pin!(step);
    let mut wait = FIRST_LINE;
    loop {
        if let Ok(result) = timeout(wait, &mut step).await {
            return result;
        }
        log::info!(target: LOG, "waiting for {}", awaited());
        wait = INTERVAL;
    }
}
