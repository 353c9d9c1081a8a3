//! The command `mesh drain`: a node gets no requests for a while, and stays in the mesh.

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandOutput, CommandResult, Exit};
use argh::{ArgsInfo, FromArgs};
use astromesh_client::drain;
use astromesh_core::mesh_summary::{count, shell_word};
use astromesh_core::text::one_line;
use std::time::Duration;

/// The default of `--timeout`. With `--wait`, long answers have to end first.
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);

/// Keeps new requests away from a node, which stays in the mesh; a restart ends this too.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "drain",
    help_triggers("-h", "--help"),
    example = "astromeshctl mesh drain worker-2 --reason \"new disk\""
)]
pub(crate) struct Options {
    /// its name or its id; this node by default
    #[argh(positional, arg_name = "name|id")]
    who: Option<String>,
    /// why, for the other operators: mesh status shows it on all nodes
    #[argh(option, default = "String::new()")]
    reason: String,
    /// return when the node runs no request any more; exit with 4 after --timeout
    #[argh(switch)]
    wait: bool,
}

/// Keeps requests away from a node.
pub(super) async fn run(options: &Options, context: &Context) -> CommandResult {
    let timeout = if options.wait {
        WAIT_TIMEOUT
    } else {
        DEFAULT_TIMEOUT
    };
    let daemon = &context.client(timeout)?;
    let (mut drained, daemon) =
        drain::set(options.who.as_deref(), Some(&options.reason), false, daemon).await?;
    if options.wait {
        drained.active_requests = drain::wait_until_idle(&daemon).await?;
    }
    let (name, running) = (one_line(&drained.name), drained.active_requests);
    let requests = count(running.into(), "request");
    let outcome = CommandOutput::done(match context.json {
        true => serde_json::json!(drained).to_string(),
        false => format!(
            "{name} is drained and gets no new requests; {requests} running; astromeshctl mesh undrain {} ends this",
            shell_word(&name)
        ),
    });
    Ok(match options.wait && running > 0 {
        true => {
            let waited = daemon.timeout().as_secs_f64();
            let why =
                format!("{requests} still running after {waited:.0}s; --timeout waits longer");
            outcome.but(Exit::NotAlive, &why)
        }
        false => outcome,
    })
}
