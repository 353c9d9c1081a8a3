//! The command `batch`: submits a file of requests, waits for the answers and prints them. The nodes work on without this program: the same
//! command finds the batch again.

use crate::context::Context;
use crate::output::{CommandError, CommandOutput, CommandResult, Exit};
use crate::terminal::table::{self, Column, TableRow};
use crate::terminal::text::{PLAIN, WARNING};
use argh::{ArgsInfo, FromArgs};
use astromesh_client::batch::input::{Input, InputError, InputOptions, describe};
use astromesh_client::batch::results::Results;
use astromesh_client::batch::{self, Batch, Counts};
use astromesh_client::client::DaemonClient;
use astromesh_client::error::ClientError;
use astromesh_core::api::BatchState;
use astromesh_core::text::one_line;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use std::fmt::Write as _;
use std::io::{IsTerminal, Write, stderr};
use std::path::Path;
use std::time::Duration;

/// The default of `--timeout`. The daemon waits up to 10 s for other nodes, and these write to their disks.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a file of requests as a batch, and prints the answers.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "batch",
    help_triggers("-h", "--help"),
    example = "astromeshctl batch --model qwen3:8b --prompt 'Translate into German: {{name}}' shop.csv >german.csv",
    example = "astromeshctl batch",
    note = "The batch continues if the command ends or machines fail. Run the same command again to get the answers.",
    note = "Without a file or an id, the command lists your batches. With --json, it then prints the response of `GET /v1/batches`.",
    note = "The command exits with 1 if requests have failed or were cancelled. In a table, a cut or empty answer counts as failed.",
    note = "--timeout limits each call to the node, not the batch. Its default is 30 s."
)]
pub(crate) struct Options {
    /// a text file with a prompt on each line, a CSV table (see --prompt), or requests in OpenAI's batch format; or the id of a batch, to print its answers so far
    #[argh(positional, arg_name = "file|id")]
    what: Option<String>,
    /// the model that answers
    #[argh(option, arg_name = "name")]
    model: Option<String>,
    /// the prompt for each row of a table, with the names of columns in braces; the answers go into a new column
    #[argh(option, arg_name = "text")]
    prompt: Option<String>,
    /// the encoding of a file that is not UTF-8, such as windows-1252
    #[argh(option, arg_name = "name")]
    encoding: Option<String>,
    /// with a file: send only the failed and cancelled requests again, and print all answers
    #[argh(switch)]
    retry: bool,
    /// with an id: wait until all requests of the batch have a result
    #[argh(switch)]
    wait: bool,
    /// with an id: run no further requests of the batch
    #[argh(switch)]
    cancel: bool,
    /// with an id: delete the batch and its answers on all machines
    #[argh(switch)]
    delete: bool,
}

/// Submits a file and prints its answers, or shows or changes the batches that exist.
pub(super) async fn run(options: &Options, context: &Context) -> CommandResult {
    let daemon = &context.client(TIMEOUT)?;
    let file = options.what.as_deref();
    let file = file.filter(|it| !it.starts_with("batch_") || Path::new(it).exists());
    match (file, &options.what) {
        (Some(file), _) => run_file(file, options, daemon).await,
        _ if options.retry => Err(CommandError::Setting {
            name: "--retry",
            why: "expected the file of the batch: add --retry to the command that submitted it"
                .to_owned(),
        }),
        (None, Some(id)) => use_batch(id, options, daemon, context.json).await,
        (None, None) => show_all(daemon, context.json).await,
    }
}

/// Prints the answers for a file. Submits it unless the nodes have it already.
async fn run_file(file: &str, options: &Options, daemon: &DaemonClient) -> CommandResult {
    let input = read_input(file, options)?;
    if let Some(remark) = input.remark() {
        drop(writeln!(stderr(), "{}: {remark}", one_line(file)));
    }
    let mut batches = batch::find(&input, daemon, options.retry).await?;
    // An interrupted retry is continued, and not retried.
    let must_retry = options.retry && batches.last().is_some_and(|it| !it.is_running());
    let last = match batches.pop() {
        Some(last) => last,
        None => batch::submit(&input, daemon).await?,
    };
    let mut results = Results::default();
    for earlier in batches {
        results.download(daemon, &earlier.id).await?;
    }
    let mut last = finish(file, last, &mut results, daemon).await?;
    if must_retry && let Some(retry) = batch::retry(&input, &results, &last, daemon).await? {
        last = finish(file, retry, &mut results, daemon).await?;
    }
    let answers = input.with_answers(&results);
    let output = CommandOutput::done(answers.strip_suffix('\n').unwrap_or(&answers));
    let unanswered = input.unanswered(&results).count();
    Ok(remark_on_unanswered(
        output,
        &last,
        &results,
        (unanswered, input.count()),
    ))
}

/// Waits until a batch has ended, and adds its results.
async fn finish(
    file: &str,
    batch: Batch,
    results: &mut Results,
    daemon: &DaemonClient,
) -> Result<Batch, CommandError> {
    let batch = wait_with_progress(daemon, batch).await?;
    if let Some(errors) = &batch.errors {
        batch::discard(&daemon.with_new_deadline(), &batch.id).await?;
        let why = format!("{}: {}", one_line(file), describe(&errors.data));
        return Err(CommandError::Setting { name: "batch", why });
    }
    results.download(daemon, &batch.id).await?;
    Ok(batch)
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
    if let Some(errors) = &batch.errors {
        let why = format!("the batch has failed: {}", describe(&errors.data));
        return Err(CommandError::Failed { why });
    }
    let mut results = Results::default();
    results.download(daemon, id).await?;
    let output = CommandOutput::done(results.to_json_lines().trim_end());
    let Counts {
        total,
        completed,
        failed,
    } = batch.request_counts;
    let (total, completed) = (total as usize, completed as usize);
    let unanswered = if batch.is_running() {
        failed as usize
    } else {
        total.saturating_sub(completed.min(results.count()))
    };
    Ok(remark_on_unanswered(
        output,
        &batch,
        &results,
        (unanswered, total),
    ))
}

/// Shows all batches of this client.
async fn show_all(daemon: &DaemonClient, json: bool) -> CommandResult {
    let body = batch::list(daemon, 100).await?;
    if json {
        return Ok(CommandOutput::done(body.text()?));
    }
    let page = body.parse()?;
    if page.data.is_empty() {
        return Ok(CommandOutput::done("This client has no batches"));
    }
    let row = |batch: &Batch| {
        let counts = batch.request_counts;
        let is_running = batch.status == BatchState::InProgress;
        let left = is_running.then(|| batch::time_left(batch)).flatten();
        TableRow {
            cells: vec![
                one_line(&batch.id),
                one_line(&batch.status.as_str().replace('_', " ")),
                counts.completed.to_string(),
                counts.failed.to_string(),
                counts.total.to_string(),
                time(batch.created_at),
                left.map_or_else(String::new, |left| {
                    time(Timestamp::now().as_second().saturating_add(left))
                }),
            ],
            style: match counts.failed {
                0 if batch.status != BatchState::Failed => PLAIN,
                _ => WARNING,
            },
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
    let time = time.to_zoned_datetime(TimeZone::system());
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
    if batch.is_running() {
        let hint =
            "the batch continues if you end this command: the same command finds the batch again";
        show(&format!("{}: {hint}\n", one_line(&batch.id)));
    }
    let is_terminal = stderr().is_terminal();
    let replace_line = |text: &str| {
        if is_terminal {
            show(&format!("\r{text}\x1b[K"));
        }
    };
    let mut shown_warning = None;
    let on_progress = |batch: &Batch| {
        if batch.warning != shown_warning {
            replace_line("");
            match &batch.warning {
                Some(warning) => show(&format!("! {}\n", one_line(warning))),
                None => show("the responding node can store batches now\n"),
            }
            shown_warning.clone_from(&batch.warning);
        }
        replace_line(&progress(batch));
    };
    let batch = batch::wait(daemon, batch, on_progress).await?;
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

/// Says why `unanswered` of `total` requests have no answer after the batch, and how to get one.
fn remark_on_unanswered(
    output: CommandOutput,
    batch: &Batch,
    results: &Results,
    (unanswered, total): (usize, usize),
) -> CommandOutput {
    if unanswered == 0 {
        return output;
    }
    let (id, count) = (
        one_line(&batch.id),
        format!("{unanswered} of {total} requests"),
    );
    let cause = match results.first_error() {
        _ if batch.is_cancelled() => format!("the batch was cancelled, and {count} have no answer"),
        Some(error) => {
            format!("{count} failed, the first with \"{error}\": astromeshctl batch {id} shows why")
        }
        None => format!(
            "{count} have no answer, or it is cut, empty or deleted: astromeshctl batch {id} shows the results"
        ),
    };
    let why =
        format!("{cause}. To send only these again, add --retry to the command with the file");
    output.but(Exit::Refused, &why)
}
