//! The commands `key revoke` and `key revoked`: they end the access of a client at all nodes, and list such clients.

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandOutput, CommandResult, Exit};
use crate::terminal::table::{self, Column, TableRow};
use crate::terminal::text::{node_troubles, styled};
use anstyle::Style;
use argh::{ArgsInfo, FromArgs};
use astromesh_core::api::{RevocationReceipt, RevocationRequest};
use astromesh_core::clock;
use astromesh_core::text::one_line;
use astromesh_core::text::suggest::did_you_mean;
use astromesh_core::text::words::count;
use std::time::{Duration, UNIX_EPOCH};

/// The default of `--timeout`. The daemon waits up to 10 s for other nodes, and these write to their disks.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The commands work without their warnings, so they do not wait long for these.
const TIMEOUT_FOR_WARNING: Duration = Duration::from_secs(1);

const AFTER_RESTART: &str = "After a restart of all nodes, this holds only if one of them has kept its folder. If none does, also name the client in spec.api.revoked";

/// Makes all nodes reject the tokens of a client.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "revoke",
    help_triggers("-h", "--help"),
    example = "astromeshctl key revoke my-app",
    note = "The command needs the key of the mesh. It returns when the nodes have stored the change, and exits with 4 if it names a node that has not.",
    note = "The default of --timeout is 30 s.",
    note = "With --json, the command prints the response of `POST /v1/mesh/revocations`."
)]
pub(super) struct Revoke {
    /// the name of the client, as in `key client`
    #[argh(positional)]
    name: String,
    /// accept the tokens of the client again
    #[argh(switch)]
    undo: bool,
}

/// Lists the clients whose tokens the node rejects.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "revoked",
    help_triggers("-h", "--help"),
    note = "The command needs the key of the mesh.",
    note = "With --json, the command prints the response of `POST /v1/mesh/revocations`."
)]
pub(super) struct Revoked {}

/// Revokes a client, or ends that.
pub(super) async fn revoke(options: &Revoke, context: &Context) -> CommandResult {
    let daemon = context.client(TIMEOUT)?;
    let request = RevocationRequest {
        client: Some(options.name.clone()),
        undo: options.undo,
    };
    let body = daemon.revocations(&request).await?;
    let receipt = body.parse()?;
    let text = if context.json {
        body.text()?
    } else {
        let mut lines = vec![render_change(options, &receipt)];
        if !options.undo {
            lines.extend(misspelling(&options.name, context).await);
        }
        lines.join("\n")
    };
    let output = CommandOutput::done(text);
    if receipt.nodes.iter().any(|node| node.trouble.is_some()) {
        return Ok(output.but(Exit::NotAlive, "not all nodes have stored the change"));
    }
    Ok(output)
}

/// Says that the usage has a client with a similar name, and none with this one.
async fn misspelling(client: &str, context: &Context) -> Option<String> {
    let daemon = context.client(TIMEOUT_FOR_WARNING).ok()?;
    let rows = daemon.usage(31).await.ok()?.parse().ok()?.totals();
    let known: Vec<&str> = rows
        .iter()
        .filter_map(|row| row.client.split('/').next())
        .collect();
    let suggestion = did_you_mean(client, &known);
    if known.contains(&client) || suggestion.is_empty() {
        return None;
    }
    Some(format!(
        "! the usage of the last 31 days has no client {client:?}{suggestion}"
    ))
}

fn render_change(options: &Revoke, receipt: &RevocationReceipt) -> String {
    let done = receipt
        .nodes
        .iter()
        .filter(|node| node.trouble.is_none())
        .count();
    let mut lines = vec![format!(
        "The tokens of {} are {} at {done} of {}",
        one_line(&options.name),
        if options.undo {
            "accepted again"
        } else {
            "revoked"
        },
        count(receipt.nodes.len() as u64, "node")
    )];
    let troubles = receipt
        .nodes
        .iter()
        .filter_map(|it| Some((it.node.as_str(), it.trouble.as_deref()?, it.pending)));
    lines.extend(node_troubles(
        troubles,
        "it learns the change from the first member that it reaches",
    ));
    if !options.undo {
        lines.push(styled(Style::new().dimmed(), AFTER_RESTART));
    }
    lines.join("\n")
}

/// Lists the revoked clients.
pub(super) async fn list(context: &Context) -> CommandResult {
    const COLUMNS: [Column; 3] = [
        Column::left("CLIENT"),
        Column::left("WHERE"),
        Column::left("SINCE"),
    ];
    let daemon = context.client(DEFAULT_TIMEOUT)?;
    let body = daemon.revocations(&RevocationRequest::default()).await?;
    let RevocationReceipt {
        revocations,
        in_settings,
        ..
    } = body.parse()?;
    if context.json {
        return Ok(CommandOutput::done(body.text()?));
    }
    let row = |client: &str, place: &str, since: String| TableRow {
        cells: vec![one_line(client), place.to_owned(), since],
        style: Style::new(),
    };
    let mut rows = Vec::new();
    for (client, revocation) in revocations.revoked() {
        let since = UNIX_EPOCH.checked_add(Duration::from_millis(revocation.at_ms));
        rows.push(row(
            client,
            "list of key revoke",
            since.map(clock::text).unwrap_or_default(),
        ));
    }
    rows.extend(
        in_settings
            .iter()
            .map(|client| row(client, "spec.api.revoked of this node", "-".to_owned())),
    );
    Ok(match rows.is_empty() {
        true => CommandOutput::silent().remarking("no client is revoked"),
        false => CommandOutput::done(table::render(&COLUMNS, &rows)),
    })
}

/// Says that a new token of this client will be rejected. `None` if it will not, or no node can be asked.
pub(super) async fn warning(client: &str, context: &Context) -> Option<String> {
    let daemon = context.client(TIMEOUT_FOR_WARNING).ok()?;
    let receipt = daemon
        .revocations(&RevocationRequest::default())
        .await
        .ok()?
        .parse()
        .ok()?;
    let way_out = if receipt.in_settings.contains(client) {
        "remove it from spec.api.revoked".to_owned()
    } else if receipt.revocations.is_revoked(client) {
        format!("run astromeshctl key revoke --undo {client}")
    } else {
        return None;
    };
    Some(format!(
        "warning: the client {client} is revoked, so this token is rejected: choose another name, or {way_out}, which also makes its earlier tokens valid again"
    ))
}
