//! The command `healthcheck`. A daemon is healthy if it responds. Its readiness is printed, but does not change the exit code:
//! a container must not be restarted because the node is still joining, or has left the mesh for maintenance.

use crate::context::Context;
use crate::output::{CommandOutput, CommandResult, Exit};
use argh::{ArgsInfo, FromArgs};
use astromesh_core::api::Readiness;
use astromesh_core::text::one_line;
use serde::Serialize;
use std::time::Duration;

/// The default of `--timeout`. It is shorter than the timeout of the health check in the container image.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Exits with 0 if the node responds, and otherwise with 1.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "healthcheck",
    help_triggers("-h", "--help"),
    note = "The command is for the `HEALTHCHECK` of a container. It prints whether the node is ready, but that does not change the exit code.",
    note = "The default of --timeout is 2 s.",
    note = r#"With --json, the command prints `{{"healthy":true,"readiness":…}}`, with the response of `GET /readyz` or `null`."#
)]
pub(crate) struct Options {}

/// Checks whether the daemon responds. The exit code is always 0 or 1, because Docker supports no others.
pub(super) async fn run(_: &Options, context: &Context) -> CommandResult {
    let daemon = context.anonymous_client(TIMEOUT)?;
    if let Err(failure) = daemon.health().await {
        let unhealthy = CommandOutput::from(failure);
        return Ok(CommandOutput {
            exit: Exit::Refused,
            ..unhealthy
        });
    }
    let report = Report {
        healthy: true,
        readiness: daemon.readiness().await.ok(),
    };
    Ok(CommandOutput::done(match context.json {
        true => serde_json::json!(report).to_string(),
        false => render(&report),
    }))
}

/// The output of `healthcheck --json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Report {
    /// Always `true`. For an unhealthy daemon an error is printed instead.
    healthy: bool,
    /// The response of `/readyz`. `null` if there was none.
    readiness: Option<Readiness>,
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
