//! The command `mesh join`: brings a node that left back into the mesh.

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandOutput, CommandResult, Exit};
use argh::{ArgsInfo, FromArgs};
use astromesh_client::client::DaemonClient;
use astromesh_client::error::ClientError;
use astromesh_client::status::mesh_of;
use astromesh_core::api::{MemberState, MeshStatus, SeedState, SeedStatus};
use astromesh_core::text::words::count;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the command waits for another node, and how often it asks.
const LONGEST_WAIT: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const ADVICE: &str = "To join a member at another address, start the node with astromeshd --seed ADDRESS, or with a new code: astromeshd --join CODE";

/// Brings the node back into the mesh after `mesh leave`.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "join",
    help_triggers("-h", "--help"),
    note = "The node calls its seeds and the members that it had, also after a restart. If it stays alone, the exit code is 1.",
    note = "A new machine joins with `astromeshd --join` or `astromeshd --seed` instead.",
    note = r#"With --json, the command prints `{{"joined":true,"nodes":4,"url":"…"}}`."#
)]
pub(crate) struct Options {}

pub(super) async fn run(_: &Options, context: &Context) -> CommandResult {
    let daemon = &context.client(DEFAULT_TIMEOUT)?;
    let (url, had_left) = (daemon.url(), has_left(daemon).await?);
    let (mut nodes, mut problem) = (daemon.join().await?, None);
    if nodes == 1 {
        let mesh = settled(daemon).await?;
        nodes = living(&mesh);
        problem = why_alone(&mesh, had_left).filter(|_| nodes == 1);
    }
    let output = match problem {
        _ if context.json => CommandOutput::done(
            serde_json::json!({ "joined": problem.is_none(), "nodes": nodes, "url": url.as_str() })
                .to_string(),
        ),
        Some(_) => CommandOutput::silent(),
        None => CommandOutput::done(format!(
            "{url} is in the mesh and sees {}",
            count(nodes as u64, "node")
        )),
    };
    Ok(match problem {
        Some(problem) => output.but(
            Exit::Refused,
            &format!("{url} is alone: {problem}. {ADVICE}"),
        ),
        None => output,
    })
}

/// Whether the node has left the mesh. Returns false if its status is refused or unreadable, because the join may still succeed.
async fn has_left(daemon: &DaemonClient) -> Result<bool, ClientError> {
    match daemon.status().await {
        Ok(seen) => Ok(seen.status.mesh.is_some_and(|mesh| mesh.left)),
        Err(ClientError::Refused { .. } | ClientError::UnexpectedResponse { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Why a node that sees no other has not joined. `None` if it was the only node of its mesh before it left.
fn why_alone(mesh: &MeshStatus, had_left: bool) -> Option<&'static str> {
    if mesh
        .seeds
        .iter()
        .any(|seed| seed.status != SeedState::Itself)
    {
        Some("no other node answers; the node keeps trying")
    } else {
        (!had_left).then_some("it knows no other node")
    }
}

/// Waits until the node sees another one, or has tried all addresses that it knows.
async fn settled(daemon: &DaemonClient) -> Result<MeshStatus, ClientError> {
    let deadline = Instant::now() + LONGEST_WAIT;
    loop {
        let seen = daemon.status().await?;
        let mesh = mesh_of(&seen, daemon)?;
        let has_failed =
            |seed: &SeedStatus| matches!(seed.status, SeedState::Failing | SeedState::Itself);
        let has_ended = mesh.joined || mesh.seeds.iter().all(has_failed);
        if living(mesh) > 1 || has_ended || Instant::now() >= deadline {
            return Ok(mesh.clone());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The members that are alive or suspect, the node itself included.
fn living(mesh: &MeshStatus) -> usize {
    let members = mesh.members.iter();
    members
        .filter(|member| {
            member.here || matches!(member.status, MemberState::Alive | MemberState::Suspect)
        })
        .count()
}
