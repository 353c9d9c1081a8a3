//! The command `mesh sleep`: announces that this machine is about to sleep.

use crate::context::Context;
use crate::output::{CommandOutput, CommandResult};
use argh::{ArgsInfo, FromArgs};
use astromesh_core::api::SleepAnswer;
use astromesh_core::text::one_line;
use std::time::Duration;

/// The default of `--timeout`. Other nodes take over the answers of this one first.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Tells the other nodes that this machine is about to sleep.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "sleep",
    help_triggers("-h", "--help"),
    note = "The answers in progress fail over to other nodes. The command does not suspend the machine.",
    note = "If the node is installed as a service of systemd, the system runs this command before each sleep.",
    note = "The default of --timeout is 15 s."
)]
pub(crate) struct Options {}

/// Has the node tell the others that its machine is about to sleep.
pub(super) async fn run(_: &Options, context: &Context) -> CommandResult {
    let daemon = &context.client(TIMEOUT)?;
    Ok(render(&daemon.announce_sleep(true).await?, context.json))
}

/// Says whether the machine sleeps now.
pub(super) fn render(answer: &SleepAnswer, json: bool) -> CommandOutput {
    let name = one_line(&answer.name);
    CommandOutput::done(match (json, answer.asleep) {
        (true, _) => serde_json::json!(answer).to_string(),
        (false, true) => format!("{name} gets no requests: its machine can sleep now"),
        (false, false) => format!("{name} is awake"),
    })
}
