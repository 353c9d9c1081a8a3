//! `log-level`: how much a running daemon logs.

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandOutput, CommandResult};
use argh::{ArgsInfo, FromArgs};
use astromesh_core::text::one_line;

/// Changes the log level of a running node.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "log-level",
    help_triggers("-h", "--help"),
    example = "astromeshctl log-level debug",
    note = "The level applies until the node restarts, or applies `spec.log.level` again.",
    note = r#"With --json, the command prints `{{"level":"debug","previous":"info"}}`."#
)]
pub(crate) struct Options {
    /// the level: `error`, `warn`, `info`, `debug`, `trace` or `off`; or `target=level`; or several of these, separated by commas
    #[argh(positional)]
    levels: String,
}

/// Sets the levels, in the format of `astromeshd --log-level`.
pub(super) async fn run(options: &Options, context: &Context) -> CommandResult {
    let daemon = &context.client(DEFAULT_TIMEOUT)?;
    let set = daemon.set_log_level(&options.levels).await?;
    Ok(CommandOutput::done(match context.json {
        true => serde_json::json!(set).to_string(),
        false => format!(
            "{} logs {} now, instead of {}; a restart ends this",
            daemon.url(),
            one_line(&set.level),
            one_line(&set.previous.unwrap_or_default())
        ),
    }))
}
