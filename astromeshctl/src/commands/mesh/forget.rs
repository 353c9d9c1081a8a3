//! The command `mesh forget`: takes a node that will not return off the lists.

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandOutput, CommandResult};
use argh::{ArgsInfo, FromArgs};
use astromesh_client::client::DaemonClient;
use astromesh_client::error::ClientError;
use astromesh_client::status::{find_departed, find_member, mesh_of};
use astromesh_core::api::Forgotten;
use astromesh_core::text::one_line;

/// Gossip does not reach a node that is off, and says nothing of an address that another member has now.
const REPEAT: &str = "if clients still get an error that names it, repeat this command on the node that the error names";

/// Takes a node that is dead, has left or is asleep off the lists.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "forget",
    help_triggers("-h", "--help"),
    example = "astromeshctl mesh forget worker-2",
    note = "Without this command, a node that is dead or has left is listed for a day. Its agents and models give 503 for up to 30 days, and no other model answers in their place.",
    note = "The other nodes follow, unless they are off or another member has its address. The errors of clients then name the node on which to repeat the command.",
    note = "No member calls its address again, so the machine can join another mesh.",
    note = "A member that is still running returns. To revoke the access of a machine, use `mesh remove`.",
    note = r#"With --json, the command prints `{{"forgotten":true,"name":"…","node_id":"…","url":"…"}}`."#
)]
pub(crate) struct Options {
    /// the name or the id of the member
    #[argh(positional, arg_name = "name|id")]
    who: String,
}

/// Removes the member. The daemon rejects this unless it is dead.
pub(super) async fn run(options: &Options, context: &Context) -> CommandResult {
    let daemon = &context.client(DEFAULT_TIMEOUT)?;
    let forgotten = forget(&options.who, daemon).await?;
    let (node_id, name, url) = (&forgotten.node_id, &forgotten.name, daemon.url());
    Ok(CommandOutput::done(match context.json {
        true => serde_json::json!({
            "forgotten": true, "name": name, "node_id": node_id, "url": url.as_str()
        })
        .to_string(),
        false => format!(
            "{url} removed {} ({}) from its member list; {REPEAT}",
            one_line(name),
            one_line(node_id)
        ),
    }))
}

async fn forget(who: &str, daemon: &DaemonClient) -> Result<Forgotten, ClientError> {
    let seen = daemon.status().await?;
    let mesh = mesh_of(&seen, daemon)?;
    if let Some(node) = find_departed(who, mesh) {
        return daemon.forget_member(&node.node_id).await;
    }
    let unknown = match find_member(who, &seen, daemon) {
        Ok(member) => return daemon.forget_member(&member.node_id).await,
        Err(ambiguous) if mesh.members.iter().any(|it| it.name == who) => return Err(ambiguous),
        Err(unknown) => unknown,
    };
    // Only the daemon knows whether the node is forgotten already.
    match daemon.forget_member(who).await {
        Err(ClientError::Refused {
            status: 400 | 404, ..
        }) => Err(ClientError::UnknownMember {
            why: format!("{unknown}; {REPEAT}"),
        }),
        result => result,
    }
}
