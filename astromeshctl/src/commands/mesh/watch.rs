//! The command `mesh watch`: prints the events of the mesh until Ctrl-C.

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandError, CommandOutput, CommandResult};
use crate::terminal::event_lines::Printer;
use crate::terminal::reader_is_gone;
use argh::{ArgsInfo, FromArgs};
use astromesh_client::client::DaemonClient;
use astromesh_client::events::{Subscription, Update};
use astromesh_core::text::printable;
use std::io::{self, ErrorKind, Write};
use tokio::task::spawn_blocking;

/// Prints the events of the mesh as they happen, until Ctrl-C.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "watch",
    help_triggers("-h", "--help"),
    note = "The command reconnects if the connection breaks. --timeout applies only to connecting.",
    note = "With --json, the command prints one event of `GET /v1/mesh/events` on each line."
)]
pub(crate) struct Options {}

/// Prints events until Ctrl-C, or until stdout is closed.
pub(super) async fn run(_: &Options, context: &Context) -> CommandResult {
    let daemon = &context.client(DEFAULT_TIMEOUT)?;
    tokio::select! {
        watched = watch(daemon, context.json) => watched?,
        () = reader_is_gone() => {}
        // If the signal is not available, the events decide when this ends.
        Ok(()) = tokio::signal::ctrl_c() => {}
    }
    Ok(CommandOutput::silent())
}

async fn watch(daemon: &DaemonClient, json: bool) -> Result<(), CommandError> {
    let mut printer = Printer::new(json);
    let mut subscription = Subscription::open(daemon).await?;
    loop {
        match subscription.next().await? {
            Update::Event(event, json) => match print(printer.line(&event, &json)).await {
                Ok(()) => {}
                // The reader of the pipe has closed it, as `head` does.
                Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
                Err(error) => {
                    let why = error.to_string();
                    return Err(CommandError::Unwritable { why });
                }
            },
            Update::Disconnected(why) => remark(&format!("{why}; trying again until Ctrl-C")),
            Update::Reconnected => remark(&format!("{} is back", daemon.url())),
        }
    }
}

/// Prints a line on another thread. A full pipe blocks it, but Ctrl-C must still work.
async fn print(line: String) -> io::Result<()> {
    let printed = spawn_blocking(move || {
        let mut stdout = anstream::stdout().lock();
        writeln!(stdout, "{line}").and_then(|()| stdout.flush())
    });
    printed
        .await
        .unwrap_or_else(|lost| Err(io::Error::other(lost)))
}

fn remark(what: &str) {
    // If stderr is closed, the message cannot be shown anywhere.
    let _ = writeln!(io::stderr(), "astromeshctl: {}", printable(what));
}
