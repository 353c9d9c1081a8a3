//! Ollama ends a runner that no request has used for its `keep_alive`, and so heals a hang by itself. A waiting probe uses the runner, so
//! probes pause for that time. Asking Ollama to unload the model would be quicker, but would also hit a healthy one after a false alarm.

use crate::health::Health;
use crate::server::endpoint::Endpoint;
use crate::server::endpoint::client::ProviderClient;
use astromesh_core::clock;
use jiff::Timestamp;
use serde_json::Value;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The longest pause. It outlasts Ollama's default of five minutes.
const MAX_PAUSE: Duration = Duration::from_secs(6 * 60);

const LOOK_INTERVAL: Duration = Duration::from_secs(2);

/// The pause between two probes of an Ollama server.
#[derive(Debug)]
pub(super) struct RunnerExpiry {
    pub(super) endpoint: Arc<Endpoint>,
    pub(super) health: Arc<Health>,
    /// Set when a request is refused because of the stall.
    pub(super) is_wanted: Arc<AtomicBool>,
}

impl RunnerExpiry {
    /// Waits until a runner has ended, or a client needs to know whether the server works again. The list of the runners has the time at
    /// which each expires, so it also changes with each request of another program.
    pub(super) async fn wait(&self, client: &ProviderClient) {
        let (start, mut first) = (Instant::now(), None);
        while start.elapsed() < MAX_PAUSE
            && self.health.busy.busy_since().is_none()
            && !self.is_wanted.swap(false, Ordering::Relaxed)
        {
            // The end of the last probe changes the list too.
            sleep(LOOK_INTERVAL).await;
            let list = self.endpoint.get(client, "/api/ps").await;
            let list: Value = serde_json::from_slice(&list.unwrap_or_default()).unwrap_or_default();
            let mut runners = list["models"].as_array().into_iter().flatten();
            if !runners.any(expires_soon) || *first.get_or_insert_with(|| list.clone()) != list {
                return;
            }
        }
    }
}

/// With a long `keep_alive`, a pause would only hide that the engine works again.
fn expires_soon(runner: &Value) -> bool {
    let end = runner["expires_at"].as_str();
    let end = end.and_then(|end| end.parse::<Timestamp>().ok());
    end.is_none_or(|end| {
        end.duration_since(clock::timestamp()).as_secs_f64() < MAX_PAUSE.as_secs_f64()
    })
}
