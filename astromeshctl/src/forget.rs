//! The command `mesh forget`: removes a dead member from the member list of a node.

use crate::exit::{CommandError, CommandOutput};
use astromesh_client::client::{DaemonClient, Seen};
use astromesh_client::error::ClientError;
use astromesh_core::api::{ForgetRequest, Forgotten, MemberStatus};
use astromesh_core::text::one_line;
use std::fmt::Write;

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
    let request = ForgetRequest {
        node_id: find_member(who, &seen, daemon)?.node_id.clone(),
    };
    let body = serde_json::to_vec(&request).expect("text always makes JSON");
    let answer = daemon.post("/v1/mesh/forget", body).await?;
    let forgotten: Forgotten = daemon.read(&daemon.success(answer)?)?;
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

/// Returns the member with the name or id `who`.
///
/// # Errors
/// If there is none or more than one.
pub(crate) fn find_member<'a>(
    who: &str,
    seen: &'a Seen,
    daemon: &DaemonClient,
) -> Result<&'a MemberStatus, CommandError> {
    let mesh = seen
        .status
        .mesh
        .as_ref()
        .ok_or_else(|| ClientError::MeshOff {
            url: daemon.url().clone(),
        })?;
    if let Some(member) = mesh.members.iter().find(|member| member.node_id == who) {
        return Ok(member);
    }
    let namesakes: Vec<_> = mesh.members.iter().filter(|m| m.name == who).collect();
    match namesakes.as_slice() {
        [member] => Ok(member),
        [] => Err(CommandError::Unclear {
            why: format!(
                "there is no member {:?} on {}; astromeshctl mesh nodes lists them",
                who,
                daemon.url()
            ),
        }),
        several => Err(CommandError::Unclear {
            why: ambiguous(who, several),
        }),
    }
}

fn ambiguous(who: &str, several: &[&MemberStatus]) -> String {
    let mut why = format!(
        "{} members are called {who:?}; name one by its id:",
        several.len()
    );
    for member in several {
        let (id, status) = (one_line(&member.node_id), one_line(&member.status));
        let _ = write!(why, "\n  {id}  {status}");
    }
    why
}
