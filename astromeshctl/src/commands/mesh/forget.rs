//! The command `mesh forget`: removes a dead member from the member list of a node.

use crate::output::{CommandError, CommandOutput};
use astromesh_client::client::DaemonClient;
use astromesh_client::status::find_member;
use astromesh_core::text::one_line;

/// Removes the member with the name or id `who`.
///
/// # Errors
/// If there is not exactly one such member, or the daemon refuses because the member is not dead.
pub(crate) async fn run(
    who: &str,
    daemon: &DaemonClient,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    let seen = daemon.status().await?;
    let member = find_member(who, &seen, daemon)?;
    let forgotten = daemon.forget_member(&member.node_id).await?;
    let (node_id, name, url) = (&forgotten.node_id, &forgotten.name, daemon.url());
    Ok(CommandOutput::done(match json {
        true => serde_json::json!({
            "forgotten": true, "node_id": node_id, "name": name, "url": url.as_str()
        })
        .to_string(),
        false => format!(
            "{url} removed {} ({}) from its member list; the other nodes have lists of their own",
            one_line(name),
            one_line(node_id)
        ),
    }))
}
