//! The commands `mesh status`, `nodes`, `leave` and `join`. The other commands of `mesh` have files of their own.

use crate::command::{MeshCommand, MeshNodesOptions, MeshStatusOptions};
use crate::exit::{CommandError, CommandOutput, Exit};
use crate::settings::CtlEnvironment;
use crate::system::terminal_width;
use crate::{all_views, drain, forget, invite, nodes, overview, remove, sleep, top, watch};
use astromesh_client::client::DaemonClient;
use astromesh_client::member_views;
use astromesh_client::status::{alive, find_member, mesh_of, trouble, wait_for};
use astromesh_core::api::MeshStatus;
use astromesh_core::mesh_summary::{count, left_hint};
use std::time::Duration;

/// The advice if `mesh leave` times out. The daemon continues to leave.
const LEAVING: &str = "the node may still be leaving: see astromeshctl mesh status";

/// Runs a command of `mesh`.
///
/// # Errors
/// If the daemon does not respond, or returns an error.
pub(crate) async fn run(
    command: &MeshCommand,
    daemon: DaemonClient,
    environment: &CtlEnvironment,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    match command {
        MeshCommand::Status(wanted) => status(*wanted, &daemon, json).await,
        MeshCommand::Nodes(wanted) => nodes(wanted, &daemon, json).await,
        MeshCommand::Top(_) => top::run(&daemon, json).await,
        MeshCommand::Leave(_) => leave(&daemon.hinting(LEAVING), json).await,
        MeshCommand::Join(_) => join(&daemon, json).await,
        MeshCommand::Drain(wanted) => drain::start(wanted, &daemon, json).await,
        MeshCommand::Undrain(wanted) => drain::end(wanted.who.as_deref(), &daemon, json).await,
        MeshCommand::Sleep(_) => sleep::announce(true, &daemon, json).await,
        MeshCommand::Wake(wanted) => match &wanted.who {
            Some(who) => sleep::wake(who, &daemon, json).await,
            None => sleep::announce(false, &daemon, json).await,
        },
        MeshCommand::Watch(_) => watch::run(&daemon, json).await,
        MeshCommand::Events(wanted) => watch::history(wanted.since, &daemon, json).await,
        MeshCommand::Forget(wanted) => forget::run(&wanted.who, &daemon, json).await,
        MeshCommand::Remove(wanted) => remove::run(wanted, &daemon, json).await,
        MeshCommand::Invite(wanted) => invite::run(&daemon, environment, wanted.old, json).await,
    }
}

async fn status(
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

async fn nodes(
    wanted: &MeshNodesOptions,
    daemon: &DaemonClient,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    let seen = daemon.status().await?;
    let mesh = mesh_of(&seen, daemon)?;
    if let Some(who) = &wanted.who {
        let member = find_member(who, &seen, daemon)?;
        if json {
            let member = serde_json::to_string(member).expect("a member makes JSON");
            return Ok(CommandOutput::done(member));
        }
        let mut nodes = daemon.servers_or_empty().await.nodes.into_iter();
        let servers = nodes.find(|node| node.node_id == member.node_id);
        let text = nodes::render_one(member, &servers.unwrap_or_default());
        return Ok(CommandOutput::done(text));
    }
    let width = terminal_width().filter(|_| !wanted.wide);
    Ok(CommandOutput::done(match json {
        true => seen.json.clone(),
        false => nodes::render(&seen.status.node, mesh, width),
    }))
}

async fn leave(daemon: &DaemonClient, json: bool) -> Result<CommandOutput, CommandError> {
    daemon.leave().await?;
    let url = daemon.url();
    Ok(CommandOutput::done(match json {
        true => serde_json::json!({ "url": url.as_str(), "left": true }).to_string(),
        false => left_hint(url.as_str(), url.as_str()),
    }))
}

async fn join(daemon: &DaemonClient, json: bool) -> Result<CommandOutput, CommandError> {
    let nodes = daemon.join().await?;
    let url = daemon.url();
    Ok(CommandOutput::done(match json {
        true => {
            serde_json::json!({ "url": url.as_str(), "joined": true, "nodes": nodes }).to_string()
        }
        false => format!(
            "{url} is in the mesh and sees {}",
            count(nodes as u64, "node")
        ),
    }))
}

/// Returns the error of `--wait`, if too few nodes are alive.
fn too_few(mesh: &MeshStatus, nodes: usize, patience: Duration) -> Option<String> {
    let (alive, waited) = (alive(mesh), patience.as_secs_f64());
    (alive < nodes)
        .then(|| format!("{alive} of {nodes} nodes alive after {waited}s; --timeout waits longer"))
}
