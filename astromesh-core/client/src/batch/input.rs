//! The file of a batch: requests as OpenAI's batches have them, a prompt on each line, or a table with a prompt for each row.

use crate::batch::header::SEPARATORS;
use crate::batch::results::{Identified, Results};
use crate::batch::table::Table;
use crate::batch::template::Template;
use crate::batch::text::FileText;
use astromesh_core::batch_file::{CheckedFile, LineError, MAX_FILE_BYTES, MAX_REQUESTS};
use astromesh_core::text::excerpt;
use serde_json::json;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The path that prompts call.
const CHAT: &str = "/v1/chat/completions";

/// The requests of a batch, as they were read from a file.
#[derive(Debug)]
pub struct Input {
    /// The requests, each on a line. The id of a prompt is the number of its row.
    pub(super) requests: String,
    /// The path that all of them call.
    pub(super) endpoint: String,
    /// The template of a table, as the user has written it. Empty for other files.
    pub(super) prompt: String,
    /// The table that gets the answers. `None` if the file has requests.
    table: Option<Table>,
}

/// How a file becomes requests. A file that has requests already needs none of it.
#[derive(Clone, Copy, Debug)]
pub struct InputOptions<'a> {
    /// The model that answers the prompts.
    pub model: Option<&'a str>,
    /// The prompt for each row of a table, with the names of columns in braces. Without it, each line is a prompt.
    pub prompt: Option<&'a str>,
    /// The encoding of a file that is not UTF-8, such as `windows-1252`.
    pub encoding: Option<&'a str>,
}

/// Why a file cannot become requests.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InputError {
    /// The file cannot be read, has a mistake, or lacks a column of the prompt.
    #[error("{0}")]
    File(String),
    /// The prompt is not a valid template.
    #[error("{0}")]
    Prompt(String),
    /// The file has prompts, and no model is named.
    #[error("expected the model that answers")]
    NoModel,
}

impl Input {
    /// Reads a file, and checks it as a node would.
    ///
    /// # Errors
    /// Says whether the file, the prompt or the model is wrong.
    pub fn read(path: &Path, options: InputOptions<'_>) -> Result<Self, InputError> {
        let fail = InputError::File;
        let template = options.prompt.map(Template::read).transpose();
        let template = template.map_err(InputError::Prompt)?;
        let bytes = read_file(path).map_err(|error| fail(error.to_string()))?;
        let file = FileText::decode(&bytes, options.encoding).map_err(fail)?;
        drop(bytes);
        let ending = path.extension().unwrap_or_default().to_ascii_lowercase();
        let table = match template {
            None if is_json(&file.text) || ending == "jsonl" => {
                return Self::of_requests(file.text, options.model).map_err(fail);
            }
            Some(_) if is_json(&file.text) => {
                let why = "is JSON, and --prompt needs a table: save it as CSV";
                return Err(fail(why.to_owned()));
            }
            None if (ending == "csv" || ending == "tsv") && has_columns(&file.text) => {
                let why = "is a table: name its columns, as in --prompt 'Translate {name}', or rename it to .txt if each line is a prompt";
                return Err(fail(why.to_owned()));
            }
            None => Table::of_lines(file),
            Some(template) => Table::read(file, template).map_err(fail)?,
        };
        let model = options.model.ok_or(InputError::NoModel)?;
        Self::of_table(table, model, options.prompt.unwrap_or_default()).map_err(fail)
    }

    fn of_requests(requests: String, model: Option<&str>) -> Result<Self, String> {
        let checked = CheckedFile::read(requests.as_bytes(), None);
        let checked = checked.map_err(|error| error.to_string())?;
        if !checked.errors.is_empty() {
            return Err(describe(&checked.errors));
        }
        let is_other = |other: &&String| model.is_some_and(|model| model != *other);
        if let Some(other) = checked.models.iter().find(is_other) {
            return Err(format!(
                "has requests for the model {}, which --model does not replace: leave it out, or change the file",
                excerpt(other)
            ));
        }
        Ok(Self {
            requests,
            endpoint: checked.endpoint.unwrap_or_default(),
            prompt: String::new(),
            table: None,
        })
    }

    fn of_table(table: Table, model: &str, template: &str) -> Result<Self, String> {
        match table.prompts().take(MAX_REQUESTS as usize + 1).count() {
            0 => return Err("has no prompts".to_owned()),
            count if count > MAX_REQUESTS as usize => {
                return Err(format!("has more than {MAX_REQUESTS} prompts: split it"));
            }
            _ => {}
        }
        let mut requests = String::new();
        for (number, prompt) in table.prompts() {
            let messages = [json!({ "role": "user", "content": prompt })];
            let body = json!({ "model": model, "messages": messages });
            let id = number.to_string();
            let request = json!({ "custom_id": id, "method": "POST", "url": CHAT, "body": body });
            requests += &format!("{request}\n");
            if requests.len() as u64 > MAX_FILE_BYTES {
                return Err(format!(
                    "makes more than {MAX_FILE_BYTES} bytes of requests: split it"
                ));
            }
        }
        Ok(Self {
            requests,
            endpoint: CHAT.to_owned(),
            prompt: template.to_owned(),
            table: Some(table),
        })
    }

    /// How many requests there are.
    pub fn count(&self) -> usize {
        self.lines().count()
    }

    /// The requests that have no answer among the results. In a table, only a text counts as an answer.
    pub fn unanswered<'a>(&'a self, results: &'a Results) -> impl Iterator<Item = &'a str> {
        self.lines().filter(|line| {
            serde_json::from_str(line).is_ok_and(|Identified { custom_id }| match self.table {
                Some(_) => results.text(&custom_id).is_none(),
                None => results.answer(&custom_id).is_none(),
            })
        })
    }

    /// Puts the answers into the form of the file.
    pub fn with_answers(&self, results: &Results) -> String {
        match &self.table {
            Some(table) => table.with_answers(|row| results.text(&row.to_string())),
            None => results.to_json_lines(),
        }
    }

    fn lines(&self) -> impl Iterator<Item = &str> {
        self.requests.lines().filter(|line| !line.trim().is_empty())
    }
}

/// The first errors of a file in one line, escaped.
pub fn describe(errors: &[LineError]) -> String {
    let errors = errors.iter().take(5).map(|error| {
        let line = error.line.map(|line| format!("line {line}: "));
        line.unwrap_or_default() + &excerpt(&error.message)
    });
    errors.collect::<Vec<_>>().join("; ")
}

fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let (file, mut bytes) = (File::open(path)?, Vec::new());
    // A pipe has no length.
    if file.metadata()?.len() > MAX_FILE_BYTES
        || file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)? as u64 > MAX_FILE_BYTES
    {
        let why = format!("is longer than {MAX_FILE_BYTES} bytes: split it");
        return Err(io::Error::other(why));
    }
    Ok(bytes)
}

/// Whether a text is meant as JSON, even if it has a mistake. A prompt may begin with a bracket too, such as `[INST]`.
fn is_json(text: &str) -> bool {
    let mut letters = text.chars().filter(|letter| !letter.is_whitespace());
    let first_line = text.trim_start().lines().next().unwrap_or_default();
    matches!(
        (letters.next(), letters.next()),
        (Some('{'), Some('"' | '\'')) | (Some('['), Some('{' | '"'))
    ) || first_line.contains("\"custom_id\":")
}

/// Whether the first lines all have the same separator.
fn has_columns(text: &str) -> bool {
    let lines = || text.lines().filter(|line| !line.trim().is_empty()).take(2);
    let has = |separator: &char| lines().filter(|line| line.contains(*separator)).count() == 2;
    SEPARATORS.iter().any(has)
}
