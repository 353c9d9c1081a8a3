//! The command `providers list`: the model servers of the node.

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandOutput, CommandResult};
use crate::terminal::table::{self, Column, TableRow};
use crate::terminal::text::{ERROR, PLAIN};
use argh::{ArgsInfo, FromArgs};
use astromesh_core::api::ProviderStatus;
use astromesh_core::text::one_line;

const COLUMNS: [Column; 5] = [
    Column::left("NAME"),
    Column::left("TYPE"),
    Column::left("URL"),
    Column::right("MODELS"),
    Column::left("STATUS"),
];

/// Lists the model servers of the node.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "providers",
    help_triggers("-h", "--help"),
    note = "`providers list` is the same command.",
    note = "`models` shows the model servers of all nodes.",
    note = r#"With --json, the command prints `{{"providers":[…]}}`, as in `GET /v1/system/status`."#
)]
pub(crate) struct Options {
    /// the command
    #[argh(subcommand)]
    _command: Option<List>,
}

/// Does the same as `providers` alone.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "list", help_triggers("-h", "--help"))]
struct List {}

pub(super) async fn run(_: &Options, context: &Context) -> CommandResult {
    let seen = context.client(DEFAULT_TIMEOUT)?.status().await?;
    let providers = seen.status.providers;
    Ok(CommandOutput::done(if context.json {
        serde_json::json!({ "providers": providers }).to_string()
    } else if providers.is_empty() {
        "No model servers on this node; astromeshctl models shows those of all nodes".to_owned()
    } else {
        table::render(&COLUMNS, &providers.iter().map(row).collect::<Vec<_>>())
    }))
}

fn row(provider: &ProviderStatus) -> TableRow {
    let (status, style) = match &provider.trouble {
        Some(trouble) if provider.trouble_is_past => (
            format!("ok; its last request failed: {}", one_line(trouble)),
            PLAIN,
        ),
        Some(trouble) => (format!("failing: {}", one_line(trouble)), ERROR),
        None => ("ok".to_owned(), PLAIN),
    };
    let cells = vec![
        one_line(&provider.name),
        one_line(&provider.kind),
        one_line(&provider.url),
        provider.models.to_string(),
        status,
    ];
    TableRow { cells, style }
}
