//! The file of a batch: requests as OpenAI's batches have them, a prompt on each line, or a table with a prompt for each row.

use crate::batch::header::{SEPARATORS, is_same};
use crate::batch::results::{Identified, Results};
use crate::batch::rows::Rows;
use crate::batch::table::{PROMPT, Table};
use crate::batch::template::{Template, is_word};
use crate::batch::text::FileText;
use astromesh_core::model_api::batch_file::{CheckedFile, LineError, MAX_FILE_BYTES, MAX_REQUESTS};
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
        let is_table = ending == "csv" || ending == "tsv";
        let mut prompt = options.prompt.unwrap_or_default();
        let table = match template {
            None if is_json(&file.text) || ending == "jsonl" => {
                return Self::of_requests(file.text, options.model).map_err(fail);
            }
            Some(_) if is_json(&file.text) => {
                let why = "is JSON, and --prompt needs a table: save it as CSV";
                return Err(fail(why.to_owned()));
            }
            None if ending != "txt"
                && first_cell(&file.text).is_some_and(|it| is_same(&it, PROMPT)) =>
            {
                prompt = "{prompt}";
                let template = Template::read(prompt).map_err(InputError::Prompt)?;
                Table::read(file, template).map_err(fail)?
            }
            None if is_table => {
                check_no_header(&file.text).map_err(fail)?;
                Table::of_cells(file).map_err(fail)?
            }
            None => Table::of_lines(file),
            Some(template) => Table::read(file, template).map_err(fail)?,
        };
        let model = options.model.ok_or(InputError::NoModel)?;
        Self::of_table(table, model, prompt).map_err(fail)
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

    /// Says how the file was read, if it can also be meant in another way. The text follows the name of the file.
    pub fn remark(&self) -> Option<&str> {
        self.table.as_ref()?.remark.as_deref()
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

/// The first row of a table that has one column.
fn first_cell(text: &str) -> Option<String> {
    let row = Rows::new(text, None).next()?.ok()?;
    Some(row.cells.first()?.trim().to_owned())
}

/// Fails if a table that comes without `--prompt` has several columns, or begins with the name of one.
fn check_no_header(text: &str) -> Result<(), String> {
    const AS_TEXT: &str = "or rename it to .txt if each line is a prompt";
    if has_columns(text) || text.starts_with("sep=") {
        return Err(format!(
            "is a table: name its columns, as in --prompt 'Translate {{name}}', {AS_TEXT}"
        ));
    }
    match first_cell(text) {
        Some(name) if is_word(&name) && name.split_whitespace().count() <= 2 => {
            let name = excerpt(&name);
            Err(format!(
                "begins with {name:?}, which may be a header or a prompt: add --prompt '{{{name}}}' if it is a header, {AS_TEXT}"
            ))
        }
        _ => Ok(()),
    }
}

/// Whether the first lines all have the same separator.
fn has_columns(text: &str) -> bool {
    let lines = || text.lines().filter(|line| !line.trim().is_empty()).take(2);
    let has = |separator: &char| lines().filter(|line| line.contains(*separator)).count() == 2;
    SEPARATORS.iter().any(has)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The prompts of a file that comes without `--prompt`, and whether the user gets a remark.
    fn prompts(name: &str, text: &str) -> Result<(Vec<String>, bool), String> {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join(name);
        std::fs::write(&path, text).expect("it is writable");
        let options = InputOptions {
            model: Some("m"),
            prompt: None,
            encoding: None,
        };
        let input = Input::read(&path, options).map_err(|error| error.to_string())?;
        let prompts = input.table.as_ref().expect("a table").prompts();
        Ok((
            prompts.map(|(_, prompt)| prompt).collect(),
            input.remark().is_some(),
        ))
    }

    #[test]
    fn a_table_with_one_column_is_read_as_a_table() {
        let cells = "\"Say \"\"it\"\", please\"\r\n\"Two\nlines\"\r\nOne, two\r\n";
        let expected = ["Say \"it\", please", "Two\nlines", "One, two"].map(str::to_owned);
        for (name, header) in [
            ("a.csv", "prompt\r\n"),
            ("a.TSV", "\u{feff}\"Prompt\"\n"),
            ("stdin", "prompt\n"),
            ("a.csv", ""),
        ] {
            let found = prompts(name, &format!("{header}{cells}"));
            assert_eq!(
                found,
                Ok((expected.to_vec(), header.is_empty())),
                "{header}"
            );
        }
        let lines = ["prompt", "\"a\""].map(str::to_owned);
        assert_eq!(
            prompts("a.txt", "prompt\n\"a\""),
            Ok((lines.to_vec(), false))
        );
    }

    #[test]
    fn a_table_whose_prompts_are_unclear_is_refused() {
        for (text, expected) in [
            ("question\nWhy?\n", "--prompt '{question}'"),
            ("\"Product name\"\nA chair\n", "--prompt '{Product name}'"),
            ("id,prompt\n1,Why?\n", "is a table"),
            ("sep=;\nprompt\nWhy?\n", "is a table"),
            (
                "Is it so?\n\"Why\n",
                "line 2: a cell begins with a quotation mark",
            ),
        ] {
            let error = prompts("a.csv", text).expect_err(text);
            assert!(error.contains(expected), "{error}");
        }
    }
}
