//! The command `batch`: hands in a list of prompts, waits for the answers and prints them. The nodes work on without this program: the same
//! command finds the list again.

mod input;
mod table;

use crate::command::BatchOptions;
use crate::exit::{CommandError, CommandOutput, Exit};
use crate::overview::style;
use crate::table::{Column, TableRow, render};
use astromesh_client::client::DaemonClient;
use astromesh_client::error::ClientError;
use astromesh_core::session_owner::hmac_digits;
use astromesh_core::text::{excerpt, one_line};
use input::Input;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{IsTerminal, Write, stderr};
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How often the state of a batch is requested.
const INTERVAL: Duration = Duration::from_secs(1);

/// How long the daemon may be away while this program waits.
const PATIENCE: Duration = Duration::from_secs(120);

/// The key in the metadata of a batch by which the same command finds it again.
const CONTENT: &str = "content";

/// What the daemon says of a batch.
#[derive(Clone, Debug, Deserialize)]
struct Batch {
    id: String,
    status: String,
    created_at: i64,
    #[serde(default)]
    errors: Option<BatchErrors>,
    request_counts: Counts,
    #[serde(default)]
    metadata: Option<BTreeMap<String, String>>,
}

#[derive(Clone, Debug, Deserialize)]
struct BatchErrors {
    data: Vec<BatchError>,
}

#[derive(Clone, Debug, Deserialize)]
struct BatchError {
    line: Option<u32>,
    message: String,
}

#[derive(Clone, Copy, Debug, Deserialize)]
struct Counts {
    total: u32,
    completed: u32,
    failed: u32,
}

#[derive(Debug, Deserialize)]
struct Page {
    data: Vec<Batch>,
}

#[derive(Debug, Deserialize)]
struct Uploaded {
    id: String,
}

#[derive(Debug, Serialize)]
struct NewBatch<'a> {
    input_file_id: &'a str,
    endpoint: &'a str,
    completion_window: &'a str,
    metadata: BTreeMap<&'a str, &'a str>,
}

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
    let input = Input::read(Path::new(what), wanted)?;
    let batch = wait(daemon, begin(&input, daemon).await?).await?;
    if let Some(errors) = &batch.errors {
        let path = format!("/v1/batches/{}", batch.id);
        daemon.again().delete(&path).await?;
        return Err(invalid(what, errors));
    }
    let results = text_of_results(daemon, &batch.id).await?;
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
    let path = format!("/v1/batches/{id}");
    if wanted.delete {
        daemon.success(daemon.delete(&path).await?)?;
        return Ok(CommandOutput::silent());
    }
    if wanted.cancel {
        let answer = daemon.post(&format!("{path}/cancel"), Vec::new()).await?;
        daemon.success(answer)?;
        return Ok(CommandOutput::silent());
    }
    let body = daemon.success(daemon.get(&path).await?)?;
    let mut batch: Batch = daemon.read(&body)?;
    if wanted.wait {
        batch = wait(daemon, batch).await?;
    } else if json {
        return Ok(CommandOutput::done(daemon.text(&body)?));
    }
    let text = text_of_results(daemon, id).await?;
    let output = CommandOutput::done(text.trim_end());
    Ok(remark_on_failures(output, &batch))
}

/// Shows all batches of this client.
async fn show_all(daemon: &DaemonClient, json: bool) -> Result<CommandOutput, CommandError> {
    let body = daemon.success(daemon.get("/v1/batches?limit=100").await?)?;
    if json {
        return Ok(CommandOutput::done(daemon.text(&body)?));
    }
    let page: Page = daemon.read(&body)?;
    if page.data.is_empty() {
        return Ok(CommandOutput::done("No batches"));
    }
    let row = |batch: &Batch| {
        let counts = batch.request_counts;
        let is_running = batch.status == "in_progress";
        let left = is_running.then(|| time_left(batch)).flatten();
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
    Ok(CommandOutput::done(render(&columns, &rows)))
}

fn time(unix_seconds: i64) -> String {
    let time = Timestamp::from_second(unix_seconds).unwrap_or_default();
    let time = time.to_zoned(TimeZone::system());
    time.strftime("%Y-%m-%d %H:%M").to_string()
}

/// How many seconds a batch still needs, if it goes on as before.
fn time_left(batch: &Batch) -> Option<i64> {
    let counts = batch.request_counts;
    let done = i64::from(counts.completed) + i64::from(counts.failed);
    let passed = Timestamp::now().as_second().checked_sub(batch.created_at)?;
    let left = i64::from(counts.total) - done;
    passed.checked_mul(left)?.checked_div(done)
}

/// Hands in the prompts, unless the daemon has them from the same command.
async fn begin(input: &Input, daemon: &DaemonClient) -> Result<Batch, ClientError> {
    let requests = input.requests();
    let content = hmac_digits(b"batch", requests.as_bytes());
    let body = daemon.success(daemon.get("/v1/batches?limit=10000").await?)?;
    let known: Page = daemon.read(&body)?;
    let same = known.data.into_iter().find(|batch| {
        let metadata = batch.metadata.iter().flatten();
        let mut contents = metadata.filter(|(key, _)| *key == CONTENT);
        contents.any(|(_, known)| *known == content)
            && !matches!(batch.status.as_str(), "cancelled" | "failed")
    });
    if let Some(batch) = same {
        return Ok(batch);
    }
    let file = daemon.upload("/v1/files", &requests).await?;
    let file: Uploaded = daemon.read(&daemon.success(file)?)?;
    let new = NewBatch {
        input_file_id: &file.id,
        endpoint: input.endpoint(),
        completion_window: "24h",
        metadata: BTreeMap::from([(CONTENT, &*content)]),
    };
    let new = serde_json::to_vec(&new).expect("texts always make JSON");
    let batch = daemon.again().post("/v1/batches", new).await?;
    let batch = daemon.read(&daemon.success(batch)?)?;
    // The batch has its own copy.
    daemon
        .again()
        .delete(&format!("/v1/files/{}", file.id))
        .await?;
    Ok(batch)
}

/// Waits until a batch has ended. A terminal shows how far it is.
async fn wait(daemon: &DaemonClient, mut batch: Batch) -> Result<Batch, ClientError> {
    let (is_terminal, mut last_answer) = (stderr().is_terminal(), Instant::now());
    if !matches!(batch.status.as_str(), "completed" | "failed") {
        let hint = "the nodes work on without this program: the same command finds the batch again";
        show(&format!("{}: {hint}\n", one_line(&batch.id)));
    }
    while matches!(
        batch.status.as_str(),
        "validating" | "in_progress" | "finalizing"
    ) {
        if is_terminal {
            show(&format!("\r{}\x1b[K", progress(&batch)));
        }
        sleep(INTERVAL).await;
        let daemon = daemon.again();
        let answer = daemon.get(&format!("/v1/batches/{}", batch.id)).await;
        let answer = answer.and_then(|answer| daemon.read(&daemon.success(answer)?));
        match answer {
            Ok(answer) => (batch, last_answer) = (answer, Instant::now()),
            // The node may be starting again.
            Err(_) if last_answer.elapsed() < PATIENCE => {}
            Err(error) => return Err(error),
        }
    }
    if is_terminal {
        show("\r\x1b[K");
    }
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
    if let Some(left) = time_left(batch) {
        let _ = write!(text, ", about {:#} left", SignedDuration::from_secs(left));
    }
    text
}

/// Writes to stderr while the command runs.
fn show(text: &str) {
    // Nobody may read it.
    drop(stderr().write_all(text.as_bytes()));
}

/// The results of a batch, as the daemon writes them: the answers, then the failures.
async fn text_of_results(daemon: &DaemonClient, id: &str) -> Result<String, ClientError> {
    let digits = id.trim_start_matches("batch_");
    let mut text = String::new();
    for kind in ["output", "errors"] {
        let path = format!("/v1/files/file-{kind}-{digits}/content");
        text += &daemon.text(&daemon.again().download(&path).await?)?;
    }
    Ok(text)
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
