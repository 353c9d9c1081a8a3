//! The command `mesh sleep`: announces that this machine is about to sleep.

use crate::output::{CommandError, CommandOutput};
use astromesh_client::client::DaemonClient;
use astromesh_core::api::SleepAnswer;
use astromesh_core::text::one_line;

/// Has the node tell the others that its machine is about to sleep, or awake.
///
/// # Errors
/// If the daemon does not respond, or refuses.
pub(crate) async fn announce(
    asleep: bool,
    daemon: &DaemonClient,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    Ok(render(&daemon.announce_sleep(asleep).await?, json))
}

/// Says whether the machine sleeps now.
pub(crate) fn render(answer: &SleepAnswer, json: bool) -> CommandOutput {
    let name = one_line(&answer.name);
    CommandOutput::done(match (json, answer.asleep) {
        (true, _) => serde_json::json!(answer).to_string(),
        (false, true) => format!("{name} gets no requests: its machine can sleep now"),
        (false, false) => format!("{name} is awake"),
    })
}
