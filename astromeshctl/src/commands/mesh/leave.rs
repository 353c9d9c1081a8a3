//! The command `mesh leave`: takes the node out of the mesh.

use crate::context::Context;
use crate::output::{CommandOutput, CommandResult};
use argh::{ArgsInfo, FromArgs};
use astromesh_core::report::mesh_summary::left_hint;
use std::time::Duration;

/// The advice if `mesh leave` times out. The daemon continues to leave.
const LEAVING: &str = "the node may still be leaving: see astromeshctl mesh status";

/// The default of `--timeout`. The daemon waits up to 25 s for its requests.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Takes the node out of the mesh, after it has finished its requests.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "leave",
    help_triggers("-h", "--help"),
    note = "The process keeps running, and `mesh join` brings the node back.",
    note = "The members no longer call its address, so the machine can then join another mesh. For a restart, just stop the node.",
    note = "The default of --timeout is 30 s.",
    note = r#"With --json, the command prints `{{"left":true,"url":"…"}}`."#
)]
pub(crate) struct Options {}

pub(super) async fn run(_: &Options, context: &Context) -> CommandResult {
    let daemon = context.client(TIMEOUT)?.with_timeout_hint(LEAVING);
    daemon.leave().await?;
    let url = daemon.url();
    Ok(CommandOutput::done(match context.json {
        true => serde_json::json!({ "left": true, "url": url.as_str() }).to_string(),
        false => left_hint(url.as_str(), url.as_str()),
    }))
}
