//! The command `run`: runs an agent or asks a model, once or in a conversation.

mod agent;
mod chat;
mod conversation;
mod explanation;
mod model;
mod screen;

use crate::context::Context;
use crate::output::{CommandError, CommandResult};
use crate::terminal::END_OF_INPUT;
use argh::{ArgsInfo, FromArgs};
use astromesh_core::text::one_line;
use astromesh_core::text::text_file;
use conversation::Conversation;
use std::io::{self, IsTerminal, Read, Write};
use std::time::Duration;

/// The default of `--timeout`. Language models are slow.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Sends a query to an agent or a model, on any node that has it.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "run",
    help_triggers("-h", "--help"),
    example = r#"astromeshctl run echo "hello, mesh""#,
    example = r#"astromeshctl run --session trip helper "What is the weather there?""#,
    example = "astromeshctl run qwen3:8b",
    note = "The answer goes to stdout. The node, the model and the session go to stderr.",
    note = "Without a query, the command starts an interactive chat on a terminal, and otherwise reads the query from standard input.",
    note = "--timeout limits the time without a response. Its default is 120 s.",
    note = "With --json, the command prints the response of the agent or the model."
)]
pub(crate) struct Options {
    /// the name of an agent or a model, as `agents list` and `models` show them
    #[argh(positional)]
    agent: String,
    /// the question or the task, in which `-` stands for standard input; write `--` before a query that begins with a dash
    #[argh(positional)]
    query: Vec<String>,
    /// continue the session with this id
    #[argh(option, arg_name = "id")]
    session: Option<String>,
    /// show which nodes could run the request, and why one was chosen
    #[argh(switch)]
    explain: bool,
}

/// Runs one query, or holds a conversation on a terminal.
pub(super) async fn run(options: &Options, context: &Context) -> CommandResult {
    let mut conversation = Conversation::new(options.agent.clone(), options.session.clone());
    if chat::is_wanted(&options.query, context.json) {
        return chat::hold(conversation, options.explain, &context.client(TIMEOUT)?).await;
    }
    // The timeout begins with the daemon, not with a slow program that writes the query.
    let query = query(options)?;
    let daemon = context.client(TIMEOUT)?.with_explanations(options.explain);
    agent::ask(query, &mut conversation, &daemon, context.json).await
}

/// Returns the query, from standard input if it is `-`.
///
/// # Errors
/// If standard input cannot be read, or has no text.
fn query(options: &Options) -> Result<String, CommandError> {
    let words = &options.query;
    if words.is_empty() && io::stdin().is_terminal() {
        return Err(CommandError::Setting {
            name: "run",
            why: format!(
                "the query is missing: astromeshctl run {} \"hello\"",
                one_line(&options.agent)
            ),
        });
    }
    if !words.is_empty() && words.iter().all(|word| word != "-") {
        return Ok(words.join(" "));
    }
    let input = standard_input()?;
    let words = words.iter().map(|word| match word.as_str() {
        "-" => input.as_str(),
        word => word,
    });
    let words: Vec<&str> = words.collect();
    Ok(match words.is_empty() {
        true => input,
        false => words.join(" "),
    })
}

fn standard_input() -> Result<String, CommandError> {
    let mut stdin = io::stdin();
    if stdin.is_terminal() {
        // If stderr is closed, nobody reads this.
        let _ = writeln!(io::stderr(), "Type the query, then {END_OF_INPUT}");
    }
    let mut bytes = Vec::new();
    let read = stdin
        .read_to_end(&mut bytes)
        .map_err(|error| error.to_string());
    let text = read.and_then(|_| {
        let text = text_file::decode(&bytes).ok_or("expected text in UTF-8")?;
        match text.trim_end() {
            "" => Err("it is empty: pipe the query into this command".to_owned()),
            query => Ok(query.to_owned()),
        }
    });
    text.map_err(|why| CommandError::Setting {
        name: "standard input",
        why,
    })
}
