//! The command `mesh undrain`: a drained node gets requests again.

use crate::output::{CommandError, CommandOutput};
use astromesh_client::client::DaemonClient;
use astromesh_client::drain;
use astromesh_core::text::one_line;

/// Lets a node have requests again. `who` is its name or id; without it, the node that answers is meant.
///
/// # Errors
/// If there is no such node, or the daemon refuses.
pub(crate) async fn end(
    who: Option<&str>,
    daemon: &DaemonClient,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    let (drained, _) = drain::send(who, None, false, daemon).await?;
    Ok(CommandOutput::done(match json {
        true => serde_json::json!(drained).to_string(),
        false => format!("{} gets requests again", one_line(&drained.name)),
    }))
}
