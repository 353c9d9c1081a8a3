//! The command `batch`: hands in a list of prompts, waits for the answers and prints them. The nodes work on without this program: the same
//! command finds the list again.

use crate::context::Context;
use crate::output::{CommandError, CommandOutput, CommandResult, Exit};
use crate::terminal::table::{self, Column, TableRow};
use crate::terminal::text::style;
use argh::{ArgsInfo, FromArgs};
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
use std::time::Duration;

/// The default of `--timeout`. The daemon waits up to 10 s for other nodes, and these write to their disks.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Has a model answer a list of prompts, and prints the answers. The nodes work on if this program ends or machines fail: the same command finds the answers again. Without a file, it shows all lists.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "batch",
    help_triggers("-h", "--help"),
    example = "astromeshctl batch --model qwen3:8b --prompt 'Translate into German: {{name}}' shop.csv >german.csv"
)]
pub(crate) struct Options {
    /// a text with a prompt on each line, a table (see --prompt), or requests in OpenAI's format; or the id of a list, to print its answers so far
    #[argh(positional, arg_name = "file|id")]
    what: Option<String>,
    /// the model that answers
    #[argh(option, arg_name = "name")]
    model: Option<String>,
    /// the prompt for each row of a table, with the names of columns in braces. The answers are in a new column
    #[argh(option, arg_name = "text")]
    prompt: Option<String>,
    /// the encoding of a table that is not UTF-8, such as windows-1252
    #[argh(option, arg_name = "name")]
    encoding: Option<String>,
    /// wait until all lines of the list have an answer
    #[argh(switch)]
    wait: bool,
    /// run no further lines of the list
    #[argh(switch)]
    cancel: bool,
    /// delete the list and its answers on all machines
    #[argh(switch)]
    delete: bool,
}

/// Submits a file and prints its answers, or shows or changes the batches that exist.
pub(super) async fn run(options: &Options, context: &Context) -> CommandResult {
    let daemon = &context.client(TIMEOUT)?;
    let Some(what) = &options.what else {
        return show_all(daemon, context.json).await;
    };
    if what.starts_with("batch_") && !Path::new(what).exists() {
        return use_batch(what, options, daemon, context.json).await;
    }
    let input = read_input(what, options)?;
    let batch = wait_with_progress(daemon, batch::submit(&input, daemon).await?).await?;
    if let Some(errors) = &batch.errors {
        batch::discard(&daemon.with_new_deadline(), &batch.id).await?;
        return Err(invalid(what, errors));
    }
    let results = batch::download_results(daemon, &batch.id).await?;
    let answers = input.with_answers(results, daemon)?;
    let answers = answers.strip_suffix('\n').unwrap_or(&answers);
    Ok(remark_on_failures(CommandOutput::done(answers), &batch))
}

/// Prints the answers of a batch, cancels it or deletes it.
async fn use_batch(
    id: &str,
    options: &Options,
    daemon: &DaemonClient,
    json: bool,
) -> CommandResult {
    if options.delete {
        batch::delete(daemon, id).await?;
        return Ok(CommandOutput::silent());
    }
    if options.cancel {
        batch::cancel(daemon, id).await?;
        return Ok(CommandOutput::silent());
    }
    let body = batch::get(daemon, id).await?;
    let mut batch = body.parse()?;
    if options.wait {
        batch = wait_with_progress(daemon, batch).await?;
    } else if json {
        return Ok(CommandOutput::done(body.text()?));
    }
    let text = batch::download_results(daemon, id).await?;
    let output = CommandOutput::done(text.trim_end());
    Ok(remark_on_failures(output, &batch))
}

/// Shows all batches of this client.
async fn show_all(daemon: &DaemonClient, json: bool) -> CommandResult {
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

fn read_input(file: &str, options: &Options) -> Result<Input, CommandError> {
    let input_options = InputOptions {
        model: options.model.as_deref(),
        prompt: options.prompt.as_deref(),
        encoding: options.encoding.as_deref(),
    };
    Input::read(Path::new(file), input_options).map_err(|error| {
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
