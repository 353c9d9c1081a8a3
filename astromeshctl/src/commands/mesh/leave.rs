//! The command `mesh leave`: takes the node out of the mesh.

use crate::output::{CommandError, CommandOutput};
use astromesh_client::client::DaemonClient;
use astromesh_core::mesh_summary::left_hint;

/// The advice if `mesh leave` times out. The daemon continues to leave.
pub(crate) const LEAVING: &str = "the node may still be leaving: see astromeshctl mesh status";

pub(crate) async fn leave(
    daemon: &DaemonClient,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    daemon.leave().await?;
    let url = daemon.url();
    Ok(CommandOutput::done(match json {
        true => serde_json::json!({ "url": url.as_str(), "left": true }).to_string(),
        false => left_hint(url.as_str(), url.as_str()),
    }))
}
