//! The command `mesh wake`: wakes another machine, or announces that this one is awake again.

use crate::commands::mesh::sleep::render;
use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::CommandResult;
use argh::{ArgsInfo, FromArgs};
use std::time::Duration;

/// The default of `--timeout`. The daemon waits up to 120 s for the other machine.
const WAKE_TIMEOUT: Duration = Duration::from_secs(130);

/// Wakes a machine with Wake-on-LAN, and waits until its node is back.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "wake",
    help_triggers("-h", "--help"),
    example = "astromeshctl mesh wake desk",
    note = "With a name, the default of --timeout is 130 s."
)]
pub(crate) struct Options {
    /// the name of the machine; without a name, the command tells the other nodes that this machine is awake again
    #[argh(positional, arg_name = "name")]
    who: Option<String>,
}

pub(super) async fn run(options: &Options, context: &Context) -> CommandResult {
    let answer = match &options.who {
        Some(who) => context.client(WAKE_TIMEOUT)?.wake(who).await?,
        None => {
            context
                .client(DEFAULT_TIMEOUT)?
                .announce_sleep(false)
                .await?
        }
    };
    Ok(render(&answer, context.json))
}
