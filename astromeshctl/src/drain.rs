//! `mesh drain` and `mesh undrain`: a node gets no requests for a while, and stays in the mesh.

use crate::command::MeshDrainOptions;
use crate::exit::{CommandError, CommandOutput, Exit};
use astromesh_client::client::{DaemonClient, POLL_INTERVAL, POLL_TIMEOUT};
use astromesh_client::status::find_member;
use astromesh_core::api::{DrainRequest, Drained};
use astromesh_core::mesh_summary::{count, shell_word};
use astromesh_core::text::one_line;
use maia::Url;
use tokio::time::sleep;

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
        send(wanted.who.as_deref(), Some(&wanted.reason), false, daemon).await?;
    if wanted.wait {
        drained.active_requests = wait_until_idle(&daemon).await?;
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

/// Lets a node have requests again. `who` is its name or id; without it, the node that answers is meant.
///
/// # Errors
/// As [`start`].
pub(crate) async fn end(
    who: Option<&str>,
    daemon: &DaemonClient,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    let (drained, _) = send(who, None, false, daemon).await?;
    Ok(CommandOutput::done(match json {
        true => serde_json::json!(drained).to_string(),
        false => format!("{} gets requests again", one_line(&drained.name)),
    }))
}

/// Sends the request to the node itself. With `now`, other nodes go on with its answers, and the models leave the memory. Also returns the
/// client for that node.
pub(crate) async fn send(
    who: Option<&str>,
    reason: Option<&str>,
    now: bool,
    daemon: &DaemonClient,
) -> Result<(Drained, DaemonClient), CommandError> {
    let (mut node_id, mut url) = ("self".to_owned(), daemon.url().clone());
    if let Some(who) = who {
        let seen = daemon.status().await?;
        let member = find_member(who, &seen, daemon)?;
        match Url::lenient(&member.url) {
            // The node accepts this from its own machine, and with the key from everywhere.
            Ok(other) if !member.here => url = other,
            _ => node_id.clone_from(&member.node_id),
        }
    }
    let daemon = daemon.other_node(url);
    let request = DrainRequest {
        node_id,
        drain: reason.is_some(),
        reason: reason.unwrap_or_default().to_owned(),
        now,
    };
    let body = serde_json::to_vec(&request).expect("text always makes JSON");
    let answer = daemon.post("/v1/mesh/drain", body).await?;
    let drained = daemon.read(&daemon.success(answer)?)?;
    Ok((drained, daemon))
}

/// Waits until a drained node runs nothing, or until the timeout. Returns how many requests are left.
async fn wait_until_idle(daemon: &DaemonClient) -> Result<u32, CommandError> {
    let mut was_idle = false;
    loop {
        let patience = daemon.time_left().min(POLL_TIMEOUT);
        let requests = daemon.status_within(patience).await?.status.requests;
        let running = requests.active.saturating_add(requests.forwarded);
        // Another node may have sent one before it knew.
        if running == 0 && was_idle || daemon.time_left() <= 2 * POLL_INTERVAL {
            return Ok(running);
        }
        was_idle = running == 0;
        sleep(POLL_INTERVAL).await;
    }
}
