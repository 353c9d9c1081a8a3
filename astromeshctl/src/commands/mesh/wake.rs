//! The command `mesh wake`: wakes another machine, or announces that this one is awake again.

use crate::commands::mesh::sleep::render;
use crate::output::{CommandError, CommandOutput};
use astromesh_client::client::DaemonClient;

/// Wakes another machine.
///
/// # Errors
/// If nobody knows it, or it does not wake up.
pub(crate) async fn wake(
    who: &str,
    daemon: &DaemonClient,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    Ok(render(&daemon.wake(who).await?, json))
}
