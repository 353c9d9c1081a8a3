//! The command `peers list`: the other members of the mesh, or the static peers of a node without one.

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandOutput, CommandResult};
use crate::terminal::table::{self, Column, TableRow};
use crate::terminal::text::{PLAIN, list, style};
use anstyle::Style;
use argh::{ArgsInfo, FromArgs};
use astromesh_core::api::{MemberStatus, PeerStatus, SystemStatus};
use astromesh_core::config::settings::Service;
use astromesh_core::report::mesh_summary::{order, shown_status};
use astromesh_core::text::one_line;
use serde::Serialize;

const COLUMNS: [Column; 4] = [
    Column::left("NAME"),
    Column::left("STATUS"),
    Column::left("URL"),
    Column::left("SERVICES"),
];

/// The status of a static peer. It sends no heartbeats, so nobody knows whether it is alive.
const STATIC: &str = "static";

/// Lists the other members of the mesh, or the static peers of a node without a mesh.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "peers",
    help_triggers("-h", "--help"),
    note = "`peers list` is the same command.",
    note = r#"With --json, the command prints `{{"peers":[{{"name":"…","status":"alive","url":"…","services":["api"]}},…]}}`."#
)]
pub(crate) struct Options {
    /// the command
    #[argh(subcommand)]
    _command: Option<List>,
}

/// Does the same as `peers` alone.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "list", help_triggers("-h", "--help"))]
struct List {}

/// A row of the table, and an item of `--json`.
#[derive(Serialize)]
struct Peer<'a> {
    name: &'a str,
    status: &'a str,
    url: &'a str,
    services: Vec<String>,
    #[serde(skip)]
    style: Style,
}

pub(super) async fn run(_: &Options, context: &Context) -> CommandResult {
    let status = context.client(DEFAULT_TIMEOUT)?.status().await?.status;
    let peers = peers(&status);
    Ok(CommandOutput::done(if context.json {
        serde_json::json!({ "peers": peers }).to_string()
    } else if peers.is_empty() {
        "No peers".to_owned()
    } else {
        table::render(&COLUMNS, &peers.iter().map(row).collect::<Vec<_>>())
    }))
}

fn peers(status: &SystemStatus) -> Vec<Peer<'_>> {
    let Some(mesh) = &status.mesh else {
        return status.peers.iter().map(static_peer).collect();
    };
    let mut others: Vec<_> = mesh.members.iter().filter(|member| !member.here).collect();
    others.sort_by_cached_key(|member| order(member));
    others.into_iter().map(member).collect()
}

fn member(member: &MemberStatus) -> Peer<'_> {
    Peer {
        name: &member.name,
        status: shown_status(member).as_str(),
        style: style(shown_status(member)),
        url: &member.url,
        services: member.services.clone(),
    }
}

fn static_peer(peer: &PeerStatus) -> Peer<'_> {
    let services = if peer.services.is_empty() {
        Service::ALL.iter().map(ToString::to_string).collect()
    } else {
        peer.services.clone()
    };
    Peer {
        name: &peer.name,
        status: STATIC,
        style: PLAIN,
        url: &peer.url,
        services,
    }
}

fn row(peer: &Peer<'_>) -> TableRow {
    let mut cells = Vec::from([peer.name, peer.status, peer.url].map(one_line));
    cells.push(list(&peer.services, ","));
    TableRow {
        cells,
        style: peer.style,
    }
}
