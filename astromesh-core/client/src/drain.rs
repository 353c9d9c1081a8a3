//! Draining: a node gets no new requests for a while, and stays in the mesh.

use crate::client::{DaemonClient, POLL_INTERVAL, POLL_TIMEOUT};
use crate::error::ClientError;
use crate::status::find_member;
use astromesh_core::api::{DrainRequest, Drained, ServiceHealth, ServiceState};
use maia::Url;
use tokio::time::sleep;

/// Who drains a node, and for how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DrainKind {
    /// An operator, until the node restarts.
    Plain,
    /// An operator, also beyond restarts.
    Persistent,
    /// The user of its machine: other nodes continue its answers, and its models are unloaded.
    Yield,
}

/// Drains the node with the name or id `who`, by default the daemon itself; without a `reason`, it ends the drain. Also returns the client for that node.
///
/// # Errors
/// If there is no such node, or it rejects the request.
pub async fn set(
    who: Option<&str>,
    reason: Option<&str>,
    kind: DrainKind,
    daemon: &DaemonClient,
) -> Result<(Drained, DaemonClient), ClientError> {
    let (mut node_id, mut node) = ("self".to_owned(), daemon.within(daemon.time_left()));
    if let Some(who) = who {
        let seen = daemon.status().await?;
        let member = find_member(who, &seen, daemon)?;
        match Url::lenient(&member.url) {
            // The node accepts this from its own machine, and with the key from everywhere.
            Ok(other) if !member.here => node = daemon.other_node(other),
            _ => node_id.clone_from(&member.node_id),
        }
    }
    let request = DrainRequest {
        node_id,
        drain: reason.is_some(),
        reason: reason.unwrap_or_default().to_owned(),
        now: kind == DrainKind::Yield,
        persist: kind == DrainKind::Persistent,
    };
    let drained = node.post_json("/v1/mesh/drain", &request).await?;
    Ok((drained, node))
}

/// Returns the agents and models that are down and have a replica on the drained node `name`. `node` is the client for that node, because
/// the others may not know of the drain yet. The list is empty if it does not report their health.
pub async fn last_replicas(name: &str, node: &DaemonClient) -> Vec<ServiceHealth> {
    let mut services = node.within(POLL_TIMEOUT).service_health().await.services;
    services.retain(|service| {
        service.state == ServiceState::Down && service.replicas.iter().any(|it| it.node == name)
    });
    services
}

/// Waits until a drained node runs nothing, or until the timeout. Returns how many requests are left.
///
/// # Errors
/// If the node does not respond.
pub async fn wait_until_idle(daemon: &DaemonClient) -> Result<u32, ClientError> {
    let mut was_idle = false;
    loop {
        let timeout = daemon.time_left().min(POLL_TIMEOUT);
        let requests = daemon.status_within(timeout).await?.status.requests;
        let running = requests.active.saturating_add(requests.forwarded);
        // Another node may have sent one before it knew.
        if running == 0 && was_idle || daemon.time_left() <= 2 * POLL_INTERVAL {
            return Ok(running);
        }
        was_idle = running == 0;
        sleep(POLL_INTERVAL).await;
    }
}
