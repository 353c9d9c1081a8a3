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

/// Stops sending new requests to a node, which stays in the mesh.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "drain",
    help_triggers("-h", "--help"),
    example = r#"astromeshctl mesh drain worker-2 --reason "new disk""#,
    example = "astromeshctl mesh drain --wait --timeout 900",
    note = "`mesh undrain` or a restart of the node ends the drain.",
    note = "With --wait, the default of --timeout is 600 s.",
    note = r#"With --json, the command prints `{{"name":"…","drain":true,"active_requests":0}}`."#
)]
pub(crate) struct Options {
    /// the name or the id of the node; by default the node that the command calls
    #[argh(positional, arg_name = "name|id")]
    who: Option<String>,
    /// a text for other operators, which `mesh status` shows on all nodes
    #[argh(option, default = "String::new()")]
    reason: String,
    /// wait until the node has no requests in flight; exit with 4 after --timeout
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
