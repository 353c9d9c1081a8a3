//! The command `mesh watch`: prints the events of the mesh until Ctrl-C.

use crate::output::{CommandError, CommandOutput};
use crate::terminal::event_lines::Printer;
use crate::terminal::reader_is_gone;
use astromesh_client::client::DaemonClient;
use astromesh_client::events::{Subscription, Update};
use astromesh_core::text::printable;
use std::io::{self, ErrorKind, Write};
use tokio::task::spawn_blocking;

/// Prints events until Ctrl-C, or until stdout is closed.
///
/// # Errors
/// If the first connection fails, or the daemon rejects a later one.
pub(crate) async fn run(daemon: &DaemonClient, json: bool) -> Result<CommandOutput, CommandError> {
    tokio::select! {
        watched = watch(daemon, json) => watched?,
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
