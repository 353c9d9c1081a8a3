//! The command `healthcheck`. A daemon is healthy if it responds. Its readiness is printed, but does not change the exit code:
//! a container must not be restarted because the node is still joining, or has left the mesh for maintenance.

use crate::output::{CommandOutput, Exit};
use astromesh_client::client::DaemonClient;
use astromesh_core::api::Readiness;
use astromesh_core::text::one_line;
use serde::Serialize;

/// The output of `healthcheck --json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Report {
    /// Always `true`. For an unhealthy daemon an error is printed instead.
    pub(crate) healthy: bool,
    /// The response of `/readyz`. `null` if there was none.
    pub(crate) readiness: Option<Readiness>,
}

/// Checks whether the daemon responds. The exit code is always 0 or 1, because Docker supports no others.
pub(crate) async fn check(daemon: &DaemonClient, json: bool) -> CommandOutput {
    if let Err(failure) = daemon.health().await {
        let unhealthy = CommandOutput::from(failure);
        return CommandOutput {
            exit: Exit::Refused,
            ..unhealthy
        };
    }
    let report = Report {
        healthy: true,
        readiness: daemon.readiness().await.ok(),
    };
    CommandOutput::done(match json {
        true => serde_json::json!(report).to_string(),
        false => render(&report),
    })
}

fn render(report: &Report) -> String {
    let Some(readiness) = &report.readiness else {
        return "healthy".to_owned();
    };
    if readiness.ready {
        return "healthy and ready".to_owned();
    }
    let unmet = readiness
        .conditions
        .iter()
        .filter(|condition| !condition.ok);
    let unmet: Vec<String> = unmet.map(|condition| one_line(&condition.detail)).collect();
    format!(
        "healthy, not ready ({}): {}",
        one_line(&readiness.status),
        unmet.join("; ")
    )
}
