//! The command `batch`: hands in a list of prompts, waits for the answers and prints them. The nodes work on without this program: the same
//! command finds the list again.

use crate::command::BatchOptions;
use crate::output::{CommandError, CommandOutput, Exit};
use crate::terminal::table::{self, Column, TableRow};
use crate::terminal::text::style;
use astromesh_client::batch::input::{Input, InputError, InputOptions};
use astromesh_client::batch::{self, Batch, BatchErrors, Counts};
use astromesh_client::client::DaemonClient;
use astromesh_client::error::ClientError;
use astromesh_core::text::{excerpt, one_line};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use std::fmt::Write as _;
use std::io::{IsTerminal, Write, stderr};
use std::path::Path;

/// Runs the command.
///
/// # Errors
/// If the file cannot be used, or the daemon does not respond or returns an error.
pub(crate) async fn run(
    wanted: &BatchOptions,
    daemon: &DaemonClient,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    let Some(what) = &wanted.what else {
        return show_all(daemon, json).await;
    };
    if what.starts_with("batch_") && !Path::new(what).exists() {
        return use_batch(what, wanted, daemon, json).await;
    }
    let input = read_input(what, wanted)?;
    let batch = wait_with_progress(daemon, batch::begin(&input, daemon).await?).await?;
    if let Some(errors) = &batch.errors {
        batch::discard(&daemon.again(), &batch.id).await?;
        return Err(invalid(what, errors));
    }
    let results = batch::text_of_results(daemon, &batch.id).await?;
    let answers = input.with_answers(results, daemon)?;
    let answers = answers.strip_suffix('\n').unwrap_or(&answers);
    Ok(remark_on_failures(CommandOutput::done(answers), &batch))
}

/// Prints the answers of a batch, cancels it or deletes it.
async fn use_batch(
    id: &str,
    wanted: &BatchOptions,
    daemon: &DaemonClient,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    if wanted.delete {
        batch::delete(daemon, id).await?;
        return Ok(CommandOutput::silent());
    }
    if wanted.cancel {
        batch::cancel(daemon, id).await?;
        return Ok(CommandOutput::silent());
    }
    let body = batch::get(daemon, id).await?;
    let mut batch = body.parse()?;
    if wanted.wait {
        batch = wait_with_progress(daemon, batch).await?;
    } else if json {
        return Ok(CommandOutput::done(body.text()?));
    }
    let text = batch::text_of_results(daemon, id).await?;
    let output = CommandOutput::done(text.trim_end());
    Ok(remark_on_failures(output, &batch))
}

/// Shows all batches of this client.
async fn show_all(daemon: &DaemonClient, json: bool) -> Result<CommandOutput, CommandError> {
    let body = batch::list(daemon, 100).await?;
    if json {
        return Ok(CommandOutput::done(body.text()?));
    }
    let page = body.parse()?;
    if page.data.is_empty() {
        return Ok(CommandOutput::done("No batches"));
    }
    let row = |batch: &Batch| {
        let counts = batch.request_counts;
        let is_running = batch.status == "in_progress";
        let left = is_running.then(|| batch::time_left(batch)).flatten();
        TableRow {
            cells: vec![
                one_line(&batch.id),
                one_line(&batch.status.replace('_', " ")),
                counts.completed.to_string(),
                counts.failed.to_string(),
                counts.total.to_string(),
                time(batch.created_at),
                left.map_or_else(String::new, |left| {
                    time(Timestamp::now().as_second().saturating_add(left))
                }),
            ],
            style: style(match counts.failed {
                0 if batch.status != "failed" => "alive",
                _ => "suspect",
            }),
        }
    };
    let columns = [
        Column::left("BATCH"),
        Column::left("STATUS"),
        Column::right("ANSWERED"),
        Column::right("FAILED"),
        Column::right("OF"),
        Column::left("BEGAN"),
        Column::left("ENDS ABOUT"),
    ];
    let rows: Vec<_> = page.data.iter().map(row).collect();
    Ok(CommandOutput::done(table::render(&columns, &rows)))
}

fn time(unix_seconds: i64) -> String {
    let time = Timestamp::from_second(unix_seconds).unwrap_or_default();
    let time = time.to_zoned(TimeZone::system());
    time.strftime("%Y-%m-%d %H:%M").to_string()
}

fn read_input(file: &str, wanted: &BatchOptions) -> Result<Input, CommandError> {
    let options = InputOptions {
        model: wanted.model.as_deref(),
        prompt: wanted.prompt.as_deref(),
        encoding: wanted.encoding.as_deref(),
    };
    Input::read(Path::new(file), options).map_err(|error| {
        let (name, why) = match error {
            InputError::File(why) => ("batch", format!("{}: {why}", one_line(file))),
            InputError::Prompt(why) => ("--prompt", why),
            InputError::NoModel => (
                "--model",
                "expected the model that answers: astromeshctl models shows all".to_owned(),
            ),
        };
        CommandError::Setting { name, why }
    })
}

/// Waits until a batch has ended. A terminal shows how far it is.
async fn wait_with_progress(daemon: &DaemonClient, batch: Batch) -> Result<Batch, ClientError> {
    if !matches!(batch.status.as_str(), "completed" | "failed") {
        let hint = "the nodes work on without this program: the same command finds the batch again";
        show(&format!("{}: {hint}\n", one_line(&batch.id)));
    }
    let is_terminal = stderr().is_terminal();
    let replace_line = |text: &str| {
        if is_terminal {
            show(&format!("\r{text}\x1b[K"));
        }
    };
    let batch = batch::wait(daemon, batch, |batch| replace_line(&progress(batch))).await?;
    replace_line("");
    Ok(batch)
}

fn progress(batch: &Batch) -> String {
    let Counts {
        total,
        completed,
        failed,
    } = batch.request_counts;
    let mut text = format!("{} of {total} answered", completed.saturating_add(failed));
    if failed > 0 {
        let _ = write!(text, ", {failed} failed");
    }
    if let Some(left) = batch::time_left(batch) {
        let _ = write!(text, ", about {:#} left", SignedDuration::from_secs(left));
    }
    text
}

/// Writes to stderr while the command runs.
fn show(text: &str) {
    // Nobody may read it.
    drop(stderr().write_all(text.as_bytes()));
}

fn remark_on_failures(output: CommandOutput, batch: &Batch) -> CommandOutput {
    match batch.request_counts.failed {
        0 => output,
        failed => {
            let total = batch.request_counts.total;
            let id = one_line(&batch.id);
            let why =
                format!("{failed} of {total} requests failed: astromeshctl batch {id} shows why");
            output.but(Exit::Refused, &why)
        }
    }
}

fn invalid(file: &str, errors: &BatchErrors) -> CommandError {
    let errors = errors.data.iter().take(5).map(|error| {
        let line = error.line.map(|line| format!("line {line}: "));
        line.unwrap_or_default() + &excerpt(&error.message)
    });
    let why = errors.collect::<Vec<_>>().join("; ");
    let why = format!("{}: {why}", one_line(file));
    CommandError::Setting { name: "batch", why }
}
