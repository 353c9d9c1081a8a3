//! The command `mesh join`: brings a node that left back into the mesh.

use crate::output::{CommandError, CommandOutput};
use astromesh_client::client::DaemonClient;
use astromesh_core::mesh_summary::count;

pub(crate) async fn join(daemon: &DaemonClient, json: bool) -> Result<CommandOutput, CommandError> {
    let nodes = daemon.join().await?;
    let url = daemon.url();
    Ok(CommandOutput::done(match json {
        true => {
            serde_json::json!({ "url": url.as_str(), "joined": true, "nodes": nodes }).to_string()
        }
        false => format!(
            "{url} is in the mesh and sees {}",
            count(nodes as u64, "node")
        ),
    }))
}
