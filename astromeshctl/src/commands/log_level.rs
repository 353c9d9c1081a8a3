//! `log-level`: how much a running daemon logs.

use crate::output::{CommandError, CommandOutput};
use astromesh_client::client::DaemonClient;
use astromesh_core::text::one_line;

/// Sets the levels, in the format of `astromeshd --log-level`.
///
/// # Errors
/// If the daemon refuses.
pub(crate) async fn set(
    levels: &str,
    daemon: &DaemonClient,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    let set = daemon.set_log_level(levels).await?;
    Ok(CommandOutput::done(match json {
        true => serde_json::json!(set).to_string(),
        false => format!(
            "{} logs {} now, instead of {}; a restart ends this",
            daemon.url(),
            one_line(&set.level),
            one_line(&set.previous.unwrap_or_default())
        ),
    }))
}
