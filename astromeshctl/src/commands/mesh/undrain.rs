//! The command `mesh undrain`: a drained node gets requests again.

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandOutput, CommandResult};
use argh::{ArgsInfo, FromArgs};
use astromesh_client::drain::{self, DrainKind};
use astromesh_core::text::one_line;

/// Sends requests to a drained node again.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "undrain",
    help_triggers("-h", "--help"),
    example = "astromeshctl mesh undrain worker-2",
    note = r#"With --json, the command prints `{{"name":"…","drain":false,"active_requests":0}}`."#
)]
pub(crate) struct Options {
    /// the name or the id of the node; by default the node that the command calls
    #[argh(positional, arg_name = "name|id")]
    who: Option<String>,
}

/// Lets a node have requests again.
pub(super) async fn run(options: &Options, context: &Context) -> CommandResult {
    let daemon = &context.client(DEFAULT_TIMEOUT)?;
    let (drained, _) = drain::set(options.who.as_deref(), None, DrainKind::Plain, daemon).await?;
    Ok(CommandOutput::done(match context.json {
        true => serde_json::json!(drained).to_string(),
        false => format!("{} gets requests again", one_line(&drained.name)),
    }))
}
