//! The command `mesh drain`: a node gets no requests for a while, and stays in the mesh.

use crate::command::MeshDrainOptions;
use crate::output::{CommandError, CommandOutput, Exit};
use astromesh_client::client::DaemonClient;
use astromesh_client::drain;
use astromesh_core::mesh_summary::{count, shell_word};
use astromesh_core::text::one_line;

/// Keeps requests away from a node.
///
/// # Errors
/// If there is no such node, or the daemon refuses.
pub(crate) async fn start(
    wanted: &MeshDrainOptions,
    daemon: &DaemonClient,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    let (mut drained, daemon) =
        drain::send(wanted.who.as_deref(), Some(&wanted.reason), false, daemon).await?;
    if wanted.wait {
        drained.active_requests = drain::wait_until_idle(&daemon).await?;
    }
    let (name, running) = (one_line(&drained.name), drained.active_requests);
    let requests = count(running.into(), "request");
    let outcome = CommandOutput::done(match json {
        true => serde_json::json!(drained).to_string(),
        false => format!(
            "{name} is drained and gets no new requests; {requests} running; astromeshctl mesh undrain {} ends this",
            shell_word(&name)
        ),
    });
    Ok(match wanted.wait && running > 0 {
        true => {
            let waited = daemon.patience().as_secs_f64();
            let why =
                format!("{requests} still running after {waited:.0}s; --timeout waits longer");
            outcome.but(Exit::NotAlive, &why)
        }
        false => outcome,
    })
}
