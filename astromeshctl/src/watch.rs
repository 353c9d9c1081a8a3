//! The command `mesh watch`: prints the events of the mesh until Ctrl-C. `mesh events` prints past ones.

use crate::exit::{CommandError, CommandOutput};
use crate::overview::style;
use crate::system::reader_is_gone;
use crate::text::styled;
use anstyle::Style;
use astromesh_client::client::DaemonClient;
use astromesh_client::events::{Subscription, Update};
use astromesh_core::api::MeshEvent;
use astromesh_core::text::{one_line, printable};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use std::io::{self, ErrorKind, Write};
use tokio::task::spawn_blocking;

/// The greatest width of the column of names.
const MAX_NAME_WIDTH: usize = 32;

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

/// Formats events as lines.
struct Printer {
    json: bool,
    zone: TimeZone,
    /// How a time is written.
    format: &'static str,
    width: usize,
}

impl Printer {
    fn new(json: bool) -> Self {
        Self {
            json,
            zone: TimeZone::system(),
            format: "%H:%M:%S",
            width: 0,
        }
    }

    /// Makes the column of names wide enough for these.
    fn widen<'a>(&mut self, names: impl Iterator<Item = &'a str>) {
        let widest = names.map(|name| one_line(name).chars().count()).max();
        self.width = self.width.max(widest.unwrap_or(0).min(MAX_NAME_WIDTH));
    }

    fn line(&mut self, event: &MeshEvent, json: &str) -> String {
        if self.json {
            // Line breaks in JSON are always white space: strings escape them.
            return printable(json).replace('\n', " ");
        }
        let mesh = event.mesh.iter().flat_map(|mesh| &mesh.members);
        self.widen(mesh.map(|member| &*member.name).chain([&*event.name]));
        let (time, width) = (self.time(event.at), self.width);
        let (name, message) = (one_line(&event.name), one_line(&event.message));
        let line = format!("{time}  {name:<width$}  {message}");
        styled(style_of(&event.kind), &line)
    }

    /// Formats the local time of day.
    fn time(&self, unix_seconds: f64) -> String {
        let at = Timestamp::from_millisecond((unix_seconds * 1_000.0) as i64);
        match at {
            Ok(at) => at
                .to_zoned(self.zone.clone())
                .strftime(self.format)
                .to_string(),
            Err(_) => "--:--:--".to_owned(),
        }
    }
}

fn style_of(kind: &str) -> Style {
    match kind {
        "suspect" | "dead" => style(kind),
        "conflict" | "seed_failed" | "ejected" => style("suspect"),
        _ => Style::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(name: &str, kind: &str, message: &str) -> MeshEvent {
        MeshEvent {
            at: 1_767_225_845.25,
            kind: kind.to_owned(),
            name: name.to_owned(),
            message: message.to_owned(),
            ..MeshEvent::default()
        }
    }

    fn printer(json: bool) -> Printer {
        Printer {
            zone: TimeZone::UTC,
            ..Printer::new(json)
        }
    }

    #[test]
    fn a_line_is_when_who_and_what() {
        let mut printer = printer(false);
        let mut line = |name, kind, message| printer.line(&event(name, kind, message), "");
        assert_eq!(
            line("worker-2", "joined", "joined"),
            "00:04:05  worker-2  joined"
        );
        assert_eq!(line("ana", "left", "left"), "00:04:05  ana       left");
        let suspect = line("ana", "suspect", "suspect after 15.2 s");
        assert!(suspect.contains("00:04:05  ana       suspect after 15.2 s"));
        assert!(suspect.starts_with("\u{1b}[33m"), "{suspect:?}");
        assert_eq!(
            line("a\u{1b}\nb", "x", "\u{202e}"),
            "00:04:05  a\\u001b\\u000ab  \\u202e"
        );
        let odd = MeshEvent {
            at: f64::MAX,
            ..event("ana", "x", "y")
        };
        assert!(printer.line(&odd, "").starts_with("--:--:--  "));
    }

    #[test]
    fn json_is_a_line_whatever_comes() {
        let line = printer(true).line(&event("a", "x", "y"), "{\"a\":\n\"\u{9b}\"}");
        assert_eq!(line, "{\"a\": \"\\u009b\"}");
    }
}
