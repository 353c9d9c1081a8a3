//! The command `mesh status`: a summary of the mesh, and an exit code for scripts.

mod all_views;
mod overview;

use crate::command::MeshStatusOptions;
use crate::output::{CommandError, CommandOutput, Exit};
use astromesh_client::client::DaemonClient;
use astromesh_client::member_views;
use astromesh_client::status::{alive, mesh_of, trouble, wait_for};
use astromesh_core::api::MeshStatus;
use astromesh_core::mesh_summary::count;
use std::time::Duration;

pub(crate) async fn status(
    wanted: MeshStatusOptions,
    daemon: &DaemonClient,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    let seen = match wanted.wait {
        Some(nodes) => wait_for(nodes, wanted.check, daemon).await?,
        None => daemon.status().await?,
    };
    let mesh = mesh_of(&seen, daemon)?;
    let views = match wanted.all {
        true => member_views::ask_all(mesh, daemon).await,
        false => Vec::new(),
    };
    let outcome = CommandOutput::done(match (json, wanted.all) {
        (true, false) => seen.json.clone(),
        (true, true) => all_views::to_json(&views),
        (false, false) => overview::render(&seen.status, mesh),
        (false, true) => {
            let overview = overview::render(&seen.status, mesh);
            format!("{overview}\n\n{}", all_views::render(mesh, &views))
        }
    });
    let shortfall = wanted
        .wait
        .and_then(|nodes| too_few(mesh, nodes, daemon.patience()));
    let unexpected = || {
        let (alive, expected) = (alive(mesh), wanted.expect?);
        let why = format!("{} alive, {expected} expected", count(alive as u64, "node"));
        (alive != expected).then_some(why)
    };
    let trouble = || {
        let disagreement = || member_views::disagreement(mesh, &views);
        trouble(mesh).or_else(disagreement).filter(|_| wanted.check)
    };
    Ok(match shortfall.or_else(unexpected).or_else(trouble) {
        Some(why) => outcome.but(Exit::NotAlive, &why),
        None => outcome,
    })
}

/// Returns the error of `--wait`, if too few nodes are alive.
fn too_few(mesh: &MeshStatus, nodes: usize, patience: Duration) -> Option<String> {
    let (alive, waited) = (alive(mesh), patience.as_secs_f64());
    (alive < nodes)
        .then(|| format!("{alive} of {nodes} nodes alive after {waited}s; --timeout waits longer"))
}
