//! The command `mesh drain`: a node gets no requests for a while, and stays in the mesh.

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandOutput, CommandResult, Exit};
use crate::terminal::text::{ERROR, styled};
use argh::{ArgsInfo, FromArgs};
use astromesh_client::drain::{self, DrainKind};
use astromesh_core::api::{Drained, ServiceHealth};
use astromesh_core::report::health::text::some_of;
use astromesh_core::text::one_line;
use astromesh_core::text::words::{count, shell_word};
use serde_json::json;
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
    note = "`mesh undrain` ends the drain. Without --persist, a restart of the node does too.",
    note = "If the node has the last replica of an agent or a model, the command says so, and drains it all the same.",
    note = "With --wait, the default of --timeout is 600 s.",
    note = r#"With --json, the command prints `{{"name":"…","drain":true,"active_requests":0,"last_replica_of":[{{"type":"agent","name":"…"}}]}}`."#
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
    /// keep the node drained also after a restart
    #[argh(switch)]
    persist: bool,
}

/// Keeps requests away from a node.
pub(super) async fn run(options: &Options, context: &Context) -> CommandResult {
    let timeout = if options.wait {
        WAIT_TIMEOUT
    } else {
        DEFAULT_TIMEOUT
    };
    let daemon = &context.client(timeout)?;
    let kind = if options.persist {
        DrainKind::Persistent
    } else {
        DrainKind::Plain
    };
    let (mut drained, daemon) =
        drain::set(options.who.as_deref(), Some(&options.reason), kind, daemon).await?;
    let lost = drain::last_replicas(&drained.name, &daemon).await;
    if options.wait {
        drained.active_requests = drain::wait_until_idle(&daemon).await?;
    }
    let (name, running) = (one_line(&drained.name), drained.active_requests);
    let requests = count(running.into(), "request");
    let how_long = if drained.persist {
        ", also after a restart"
    } else {
        ""
    };
    let outcome = CommandOutput::done(match context.json {
        true => to_json(&drained, &lost),
        false => format!(
            "{name} is drained and gets no new requests{how_long}; {requests} running; astromeshctl mesh undrain {} ends this{}",
            shell_word(&name),
            warning(&name, &lost)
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

/// Returns a further line that names the services whose last replica is on `node`, or nothing.
fn warning(node: &str, lost: &[ServiceHealth]) -> String {
    if lost.is_empty() {
        return String::new();
    }
    let names = lost
        .iter()
        .map(|it| format!("{} {}", it.kind, one_line(&it.name)));
    let names = some_of(&names.collect::<Vec<_>>());
    let whose = if lost.len() == 1 { "its" } else { "their" };
    let line = format!("! {node} has the last replica of {names}: {whose} requests fail now");
    format!("\n{}", styled(ERROR, &line))
}

fn to_json(drained: &Drained, lost: &[ServiceHealth]) -> String {
    let mut report = json!(drained);
    let services = lost
        .iter()
        .map(|it| json!({"type": it.kind, "name": it.name}));
    report["last_replica_of"] = services.collect();
    report.to_string()
}
