//! The command `mesh events`: prints past events of the mesh.

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandOutput, CommandResult};
use crate::terminal::event_lines::Printer;
use argh::{ArgsInfo, FromArgs};
use astromesh_core::config::settings::parse_seconds;
use jiff::Timestamp;

/// Prints past events of the mesh, one on each line.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "events",
    help_triggers("-h", "--help"),
    example = "astromeshctl mesh events --since 15m",
    note = "With --json, the command prints the response of `GET /v1/mesh/history`."
)]
pub(crate) struct Options {
    /// how far to look back, such as `15m` or `2h`; the default is `1h`
    #[argh(option, arg_name = "time", from_str_fn(span), default = "3_600.0")]
    since: f64,
}

/// Prints the events of the time in `--since`.
pub(super) async fn run(options: &Options, context: &Context) -> CommandResult {
    let daemon = &context.client(DEFAULT_TIMEOUT)?;
    let body = daemon.history(options.since).await?;
    if context.json {
        return Ok(CommandOutput::done(body.text()?));
    }
    let history = body.parse()?;
    let mut printer = Printer::new(false);
    printer.format = "%Y-%m-%d %H:%M:%S";
    let events = history.events.iter();
    let names = events.clone().map(|event| &*event.name);
    printer.widen(names);
    let lines: Vec<String> = events.map(|event| printer.line(event, "")).collect();
    let outcome = match lines.is_empty() {
        true => CommandOutput::silent().remarking("nothing happened in this time"),
        false => CommandOutput::done(lines.join("\n")),
    };
    let begin = Timestamp::now().as_millisecond() as f64 / 1_000.0 - options.since;
    Ok(match history.complete_since > begin + 1.0 {
        true => outcome.remarking(format!(
            "{} knows the events since {}",
            daemon.url(),
            printer.time(history.complete_since)
        )),
        false => outcome,
    })
}

fn span(text: &str) -> Result<f64, String> {
    let seconds = parse_seconds(text.trim()).filter(|seconds| seconds.is_finite());
    seconds.ok_or_else(|| "expected a time such as 30s, 15m, 2h or 1d".to_owned())
}
