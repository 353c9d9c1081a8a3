//! The command `mesh events`: prints past events of the mesh.

use crate::output::{CommandError, CommandOutput};
use crate::terminal::event_lines::Printer;
use astromesh_client::client::DaemonClient;
use jiff::Timestamp;

/// Prints the events of the last `seconds`.
///
/// # Errors
/// Whatever keeps the daemon from answering as it should.
pub(crate) async fn history(
    seconds: f64,
    daemon: &DaemonClient,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    let body = daemon.history(seconds).await?;
    if json {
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
    let begin = Timestamp::now().as_millisecond() as f64 / 1_000.0 - seconds;
    Ok(match history.complete_since > begin + 1.0 {
        true => outcome.remarking(format!(
            "{} knows the events since {}",
            daemon.url(),
            printer.time(history.complete_since)
        )),
        false => outcome,
    })
}
