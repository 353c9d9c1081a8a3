//! The command `forget`: deletes what the nodes keep about a client, or one session, and prints a receipt.

use crate::context::Context;
use crate::output::{CommandError, CommandOutput, CommandResult, Exit};
use crate::terminal::table::{self, Column, TableRow};
use crate::terminal::text::{WARNING, node_troubles, styled};
use anstyle::Style;
use argh::{ArgsInfo, FromArgs};
use astromesh_core::api::{DeletionReceipt, NodeDeletion, grouped};
use astromesh_core::text::one_line;
use std::time::Duration;

/// The default of `--timeout`. The daemon waits up to 10 s for other nodes, and these write to their disks.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Deletes the data of a client, or one session, on all nodes.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "forget",
    help_triggers("-h", "--help"),
    example = "astromeshctl forget --client ana",
    example = "astromeshctl forget --session trip --agent helper",
    note = "Give either --client, or --session with --agent. The command prints what each node has deleted.",
    note = "The default of --timeout is 30 s.",
    note = "With --json and --client, the command prints the response of `POST /v1/mesh/deletion`."
)]
pub(crate) struct Options {
    /// delete the sessions, logs of runs, batches and usage of this client, by the name that `usage` shows
    #[argh(option, arg_name = "name")]
    client: Option<String>,
    /// delete this session, which must be one of your own
    #[argh(option, arg_name = "id")]
    session: Option<String>,
    /// the agent of the session
    #[argh(option, arg_name = "name")]
    agent: Option<String>,
}

/// Deletes the data on all nodes.
pub(super) async fn run(options: &Options, context: &Context) -> CommandResult {
    let daemon = &context.client(TIMEOUT)?;
    let (body, what) = match options {
        Options {
            client: Some(client),
            session: None,
            agent: None,
        } => (
            daemon.delete_client_data(client).await?,
            format!("data of the client {}", one_line(client)),
        ),
        Options {
            client: None,
            session: Some(session),
            agent: Some(agent),
        } => {
            let what = format!("session {} of {}", one_line(session), one_line(agent));
            (daemon.delete_session(agent, session).await?, what)
        }
        _ => {
            let why = "expected --client NAME, or --session ID with --agent NAME".to_owned();
            let name = "forget";
            return Err(CommandError::Setting { name, why });
        }
    };
    let receipt = body.parse()?;
    let output = CommandOutput::done(match context.json {
        true => body.text()?,
        false => render(&receipt, &what, options.client.is_some()),
    });
    Ok(match has_failed(&receipt) {
        true => output.but(Exit::Refused, "not all nodes have deleted the data"),
        false => output,
    })
}

/// Whether a running node may still have the data.
fn has_failed(receipt: &DeletionReceipt) -> bool {
    let mut nodes = receipt.nodes.iter();
    nodes.any(|node| node.trouble.is_some() && !node.pending)
}

fn render(receipt: &DeletionReceipt, what: &str, is_client: bool) -> String {
    const COLUMNS: [Column; 5] = [
        Column::left("NODE"),
        Column::right("SESSIONS"),
        Column::right("RUNS"),
        Column::right("REQUESTS"),
        Column::right("BATCHES"),
    ];
    let has_batches = receipt.nodes.iter().any(|node| node.batches > 0);
    let columns = COLUMNS.len() - usize::from(!has_batches);
    let row = |node: &NodeDeletion| {
        let numbers = [node.sessions, node.runs, node.requests, node.batches];
        let numbers = numbers
            .iter()
            .take(columns - 1)
            .map(|number| grouped(*number));
        TableRow {
            cells: [one_line(&node.node)].into_iter().chain(numbers).collect(),
            style: Style::new(),
        }
    };
    let has_deleted =
        |node: &&NodeDeletion| [node.sessions, node.runs, node.requests, node.batches] != [0; 4];
    let rows: Vec<_> = receipt.nodes.iter().filter(has_deleted).map(row).collect();
    let mut parts = vec![match rows.is_empty() {
        true if has_failed(receipt) => {
            format!("Nothing was deleted, and a node may still have {what}")
        }
        true if is_client => {
            format!("No node has {what}; astromeshctl usage --days 400 lists the clients")
        }
        true => format!("No node has {what}, or it belongs to another client"),
        false => format!(
            "Deleted {what}:\n\n{}\n",
            table::render(&COLUMNS[..columns], &rows)
        ),
    }];
    let troubles = receipt
        .nodes
        .iter()
        .filter_map(|it| Some((it.node.as_str(), it.trouble.as_deref()?, it.pending)));
    parts.extend(node_troubles(
        troubles,
        "the data there is deleted when the node is back",
    ));
    if receipt.nodes.iter().any(|node| node.unnamed_sessions > 0) {
        let line = "! Some sessions were stored by earlier releases, without their client: they end when they are unused for spec.limits.session_timeout";
        parts.push(styled(WARNING, line));
    }
    let rest =
        "Not deleted: what model servers, servers of agents, log files, metrics and traces have";
    parts.push(styled(Style::new().dimmed(), rest));
    parts.join("\n")
}
