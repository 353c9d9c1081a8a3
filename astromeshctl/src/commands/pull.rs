//! The command `pull`: gets a model for machines of the mesh.

use crate::context::Context;
use crate::output::{CommandError, CommandOutput, CommandResult};
use crate::terminal::text::confirm;
use argh::{ArgsInfo, FromArgs};
use astromesh_client::error::ClientError;
use astromesh_client::pull;
use astromesh_core::api::{PullProgress, PullRequest, size};
use astromesh_core::text::{excerpt, one_line};
use std::io::{self, IsTerminal, Write};
use std::time::Duration;

/// The default of `--timeout`. After a download, Ollama sends nothing while it checks the file.
const TIMEOUT: Duration = Duration::from_secs(900);

/// Downloads a model to one or several machines of the mesh.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "pull",
    help_triggers("-h", "--help"),
    example = "astromeshctl pull qwen3:8b --copies 2",
    example = "astromeshctl pull qwen3:8b --on desk --on shelf",
    note = "The machine with the most free room in its disk quota (`spec.models.disk`) gets the model. If there is no such machine, this machine gets it.",
    note = "--timeout limits the time without progress. Its default is 900 s.",
    note = "With --json, the command prints the lines of `POST /api/pull`."
)]
pub(crate) struct Options {
    /// the name of the model in Ollama's library
    #[argh(positional)]
    model: String,
    /// a machine that gets the model even without a disk quota; if it has the model already, it looks for a newer version; may be repeated
    #[argh(option, arg_name = "name")]
    on: Vec<String>,
    /// the number of machines that should have the model; the default is 1, and failover needs 2
    #[argh(option, arg_name = "number")]
    copies: Option<usize>,
}

/// Shows the progress until the model is there. On a terminal, it asks about machines whose owners have set no limit.
pub(super) async fn run(options: &Options, context: &Context) -> CommandResult {
    let daemon = &context.client(TIMEOUT)?;
    let mut request = PullRequest {
        model: options.model.clone(),
        on: options.on.clone(),
        copies: options.copies,
        ..PullRequest::default()
    };
    loop {
        let mut display = Display::new(context.json);
        let end = pull::follow(&request, daemon, |line| display.show(line)).await?;
        display.end();
        let Some(end) = end else {
            let why = "the node broke off; the same command goes on from there".to_owned();
            return Err(ClientError::StreamInterrupted(why).into());
        };
        let Some(why) = end.error else {
            return Ok(CommandOutput::silent());
        };
        let can_ask = !context.json && io::stdin().is_terminal();
        let is_chosen = |machine: &&String| {
            let (machine, model) = (one_line(machine), one_line(&options.model));
            confirm(&format!(
                "{machine} has no limit for models. Put {model} there?"
            ))
        };
        let undecided = end.undecided.iter().filter(|_| can_ask);
        let chosen: Vec<String> = undecided.filter(is_chosen).cloned().collect();
        if chosen.is_empty() {
            let why = excerpt(&why);
            return Err(CommandError::Failed { why });
        }
        request.on.extend(chosen);
    }
}

/// Prints the progress: with `--json` each line, on a terminal one that changes, and elsewhere each step once.
struct Display {
    json: bool,
    is_terminal: bool,
    /// The step that was shown last.
    status: String,
}

impl Display {
    fn new(json: bool) -> Self {
        Self {
            json,
            is_terminal: io::stderr().is_terminal(),
            status: String::new(),
        }
    }

    fn show(&mut self, line: &PullProgress) {
        if self.json {
            let line = serde_json::to_string(line).expect("text and numbers always make JSON");
            drop(writeln!(io::stdout(), "{}", one_line(&line)));
            return;
        }
        if line.status.is_empty() || line.status == "success" {
            return;
        }
        let is_new = line.status != self.status;
        if is_new {
            self.end();
            self.status.clone_from(&line.status);
        }
        let mut stderr = io::stderr();
        let text = describe(line);
        drop(match self.is_terminal {
            // The line begins anew, and its old rest is removed.
            true => write!(stderr, "\r{text}\x1b[K").and_then(|()| stderr.flush()),
            false if is_new => writeln!(stderr, "{text}"),
            false => Ok(()),
        });
    }

    /// The next text begins a line of its own.
    fn end(&mut self) {
        if self.is_terminal && !self.status.is_empty() {
            drop(writeln!(io::stderr()));
        }
        self.status.clear();
    }
}

/// A step with its sizes, in one line.
fn describe(line: &PullProgress) -> String {
    let status = one_line(&line.status);
    match (line.completed.unwrap_or_default(), line.total) {
        (_, None | Some(0)) => status,
        (completed, Some(total)) => {
            let percent = completed.min(total) as f64 * 100.0 / total as f64;
            format!("{status}: {percent:.0}% of {}", size(total))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_has_its_size_if_that_is_known() {
        let line = PullProgress {
            total: Some(5_200_000_000),
            completed: Some(1_300_000_000),
            ..PullProgress::status("box: pulling 1b6eef\u{1b}")
        };
        assert_eq!(describe(&line), "box: pulling 1b6eef\\u001b: 25% of 5.2 GB");
        assert_eq!(
            describe(&PullProgress::status("box: success")),
            "box: success"
        );
    }
}
