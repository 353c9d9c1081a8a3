//! The command `run`: runs an agent or asks a model, once or in a conversation.

pub(crate) mod agent;
pub(crate) mod chat;
pub(crate) mod conversation;
pub(crate) mod explanation;
pub(crate) mod model;
pub(crate) mod screen;

use crate::command::RunOptions;
use crate::output::CommandError;
use crate::terminal::END_OF_INPUT;
use astromesh_core::text::one_line;
use astromesh_core::text_file;
use std::io::{self, IsTerminal, Read, Write};

/// Returns the query, from standard input if it is `-`.
///
/// # Errors
/// If standard input cannot be read, or has no text.
pub(crate) fn query(run: &RunOptions) -> Result<String, CommandError> {
    let words = &run.query;
    if words.is_empty() && io::stdin().is_terminal() {
        return Err(CommandError::Setting {
            name: "run",
            why: format!(
                "the query is missing: astromeshctl run {} \"hello\"",
                one_line(&run.agent)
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
