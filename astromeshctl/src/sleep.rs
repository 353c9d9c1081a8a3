//! `mesh sleep` and `mesh wake`: the machine of a node falls asleep, and is awake again.

use crate::exit::{CommandError, CommandOutput};
use astromesh_client::client::DaemonClient;
use astromesh_core::api::{SleepAnswer, SleepRequest, WakeRequest};
use astromesh_core::text::one_line;
use serde::Serialize;

/// Has the node tell the others that its machine is about to sleep, or awake.
///
/// # Errors
/// If the daemon does not respond, or refuses.
pub(crate) async fn announce(
    asleep: bool,
    daemon: &DaemonClient,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    let request = SleepRequest {
        asleep,
        ..SleepRequest::default()
    };
    send("/v1/mesh/sleep", &request, daemon, json).await
}

/// Wakes another machine.
///
/// # Errors
/// If nobody knows it, or it does not wake up.
pub(crate) async fn wake(
    who: &str,
    daemon: &DaemonClient,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    let request = WakeRequest {
        who: Some(who.to_owned()),
        ..WakeRequest::default()
    };
    send("/v1/mesh/wake", &request, daemon, json).await
}

async fn send(
    path: &str,
    request: &impl Serialize,
    daemon: &DaemonClient,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    let request = serde_json::to_vec(request).expect("texts always make JSON");
    let answer = daemon.post(path, request).await?;
    let answer: SleepAnswer = daemon.read(&daemon.success(answer)?)?;
    let name = one_line(&answer.name);
    Ok(CommandOutput::done(match (json, answer.asleep) {
        (true, _) => serde_json::json!(answer).to_string(),
        (false, true) => format!("{name} gets no requests: its machine can sleep now"),
        (false, false) => format!("{name} is awake"),
    }))
}
