//! The command `usage`: who has used how much of the models.

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandError, CommandOutput, CommandResult};
use crate::terminal::table::{self, Column, TableRow};
use crate::terminal::terminal_width;
use crate::terminal::text::{WARNING, styled};
use anstyle::Style;
use argh::{ArgsInfo, FromArgs};
use astromesh_client::spreadsheet::to_csv;
use astromesh_core::api::{UsageList, UsageRow, grouped};
use astromesh_core::text::one_line;
use jiff::Timestamp;
use jiff::tz::TimeZone;

/// Shows how much each client has used each model, on all nodes.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "usage",
    help_triggers("-h", "--help"),
    example = "astromeshctl usage --days 7",
    example = "astromeshctl usage --days 31 --csv >usage.csv",
    note = "A day begins at midnight in the time zone of the node.",
    note = "With --json, the command prints the response of `GET /v1/mesh/usage`."
)]
pub(crate) struct Options {
    /// the number of days up to and including today, from 1 (the default) to 400; a period of more than 31 days may begin with a whole month
    #[argh(option, arg_name = "days", from_str_fn(days), default = "1")]
    days: u32,
    /// print CSV, with a line for each day or month, node, client and model; not together with --json
    #[argh(switch)]
    csv: bool,
}

/// Shows what each client has used in the last days, today included.
pub(super) async fn run(options: &Options, context: &Context) -> CommandResult {
    let daemon = &context.client(DEFAULT_TIMEOUT)?;
    let Options { days, csv } = *options;
    if csv && context.json {
        return Err(CommandError::Setting {
            name: "--csv",
            why: "cannot be combined with --json; leave one of them out".to_owned(),
        });
    }
    let body = daemon.usage(days).await?;
    let usage = body.parse()?;
    if context.json {
        return Ok(CommandOutput::done(body.text()?));
    }
    let gaps = usage.gaps().map(|gap| format!("! {}", one_line(&gap)));
    if csv {
        let table = CommandOutput::done(spreadsheet(&usage).trim_end());
        let notes: Vec<String> = gaps.chain(starts(&usage, days)).collect();
        return Ok(match notes.is_empty() {
            true => table,
            false => table.remarking(notes.join("\n")),
        });
    }
    let mut parts = vec![table(&usage.totals())];
    parts.extend(gaps.map(|line| styled(WARNING, &line)));
    parts.extend(starts(&usage, days).map(|line| styled(Style::new().dimmed(), &line)));
    Ok(CommandOutput::done(parts.join("\n")))
}

/// A line for each day or month, node, client and model. All numbers are whole, because a point means thousands or a date in some
/// countries.
fn spreadsheet(usage: &UsageList) -> String {
    let names = [
        "date",
        "node",
        "client",
        "model",
        "requests",
        "prompt_tokens",
        "completion_tokens",
        "server_seconds",
    ];
    let mut lines = vec![names.map(str::to_owned)];
    for node in &usage.nodes {
        for row in node.rows.iter().filter(|row| row.has_use()) {
            let date = match row.month {
                true => row.day.get(..7).unwrap_or(&row.day),
                false => &row.day,
            };
            lines.push([
                one_line(date),
                one_line(&node.node),
                one_line(&row.client),
                one_line(&row.model),
                row.requests.to_string(),
                row.prompt_tokens.to_string(),
                row.completion_tokens.to_string(),
                format!("{:.0}", row.server_seconds),
            ]);
        }
    }
    to_csv(&lines)
}

fn table(totals: &[UsageRow]) -> String {
    const COLUMNS: [Column; 7] = [
        Column::left("CLIENT"),
        Column::left("MODEL"),
        Column::right("REQUESTS"),
        Column::right("PROMPT"),
        Column::right("COMPLETION"),
        Column::left("SERVER TIME"),
        Column::left("NOW"),
    ];
    let row = |row: &UsageRow| TableRow {
        cells: vec![
            one_line(&row.client),
            one_line(&row.model),
            grouped(row.requests),
            grouped(row.prompt_tokens),
            grouped(row.completion_tokens),
            row.time(),
            row.now(),
        ],
        style: Style::new(),
    };
    if totals.is_empty() {
        return "Nobody has used a model".to_owned();
    }
    let rows: Vec<_> = totals.iter().map(row).collect();
    let width = terminal_width().unwrap_or(usize::MAX);
    table::render_cut(width, &COLUMNS, &rows, &["SERVER TIME", "NOW"], "MODEL")
}

/// Says of each node that has not counted for all the time since when it does.
fn starts(usage: &UsageList, days: u32) -> impl Iterator<Item = String> {
    let today = Timestamp::now()
        .to_zoned_datetime(TimeZone::system())
        .start_of_day();
    let today = today.map_or(0, |today| today.timestamp().as_second());
    let first = today - i64::from(days - 1) * 86_400;
    let nodes = usage.nodes.iter().filter(|node| node.trouble.is_none());
    nodes.filter_map(move |node| {
        let since = Timestamp::from_second(node.since as i64).ok()?;
        let name = one_line(&node.node);
        (since.as_second() > first).then(|| format!("{name} counts since {since}"))
    })
}

fn days(text: &str) -> Result<u32, String> {
    let days = text.parse().ok().filter(|days| (1..=400).contains(days));
    days.ok_or_else(|| "expected a number of days from 1 to 400".to_owned())
}
