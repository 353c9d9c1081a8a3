//! The command `mesh join`: brings a node that left back into the mesh.

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandOutput, CommandResult};
use argh::{ArgsInfo, FromArgs};
use astromesh_core::mesh_summary::count;

/// Brings the node back into the mesh after `mesh leave`.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "join",
    help_triggers("-h", "--help"),
    note = "A new machine joins with `astromeshd --join` or `astromeshd --seed` instead.",
    note = r#"With --json, the command prints `{{"joined":true,"nodes":4,"url":"…"}}`."#
)]
pub(crate) struct Options {}

pub(super) async fn run(_: &Options, context: &Context) -> CommandResult {
    let daemon = &context.client(DEFAULT_TIMEOUT)?;
    let nodes = daemon.join().await?;
    let url = daemon.url();
    Ok(CommandOutput::done(match context.json {
        true => {
            serde_json::json!({ "url": url.as_str(), "joined": true, "nodes": nodes }).to_string()
        }
        false => format!(
            "{url} is in the mesh and sees {}",
            count(nodes as u64, "node")
        ),
    }))
}
