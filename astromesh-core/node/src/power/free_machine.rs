//! Frees this machine for its user: answers in progress go on at other nodes, and the models leave the memory.

use crate::app::App;
use astromesh_models::HaltCause;
use std::time::Duration;
use tokio::time::timeout;

/// The log target. Operators' filters name it, so it does not follow the module path.
const LOG: &str = "astromeshd::free_machine";

/// How long the model servers may take to free their memory.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Runs no models until the node gets requests again. `reason` says what the machine is used for.
pub(crate) async fn free_machine(app: &App, reason: &str) {
    let reason = match reason {
        "" => format!("the machine of {} is in use", app.name()),
        reason => format!("the machine of {} is in use: {reason}", app.name()),
    };
    log::info!(target: LOG, "{reason}");
    app.models.halt.begin(HaltCause::Use, reason);
    match timeout(TIMEOUT, app.copies.free_memory()).await {
        Ok(failures) => {
            for reason in failures {
                log::warn!(target: LOG, "models may still be in memory: {reason}");
            }
        }
        Err(_) => {
            log::warn!(target: LOG, "models may still be in memory: their server has not answered");
        }
    }
}
