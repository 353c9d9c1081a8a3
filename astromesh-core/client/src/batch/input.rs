//! The file of a batch: requests as OpenAI's batches have them, a prompt on each line, or a table with a prompt for each row.

use crate::batch::table::{Table, Template};
use crate::client::DaemonClient;
use crate::error::ClientError;
use astromesh_core::text_file::decode;
use serde::Deserialize;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// The path that prompts call.
const CHAT: &str = "/v1/chat/completions";

/// The requests of a batch, as they were read from a file.
#[derive(Debug)]
pub struct Input(Content);

/// How a file becomes requests. A file that has requests already needs none of it.
#[derive(Clone, Copy, Debug)]
pub struct InputOptions<'a> {
    /// The model that answers the prompts.
    pub model: Option<&'a str>,
    /// The prompt for each row of a table, with the names of columns in braces. Without it, each line is a prompt.
    pub prompt: Option<&'a str>,
    /// The encoding of a table that is not UTF-8, such as `windows-1252`.
    pub encoding: Option<&'a str>,
}

/// Why a file cannot become requests.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InputError {
    /// The file cannot be read, or lacks a column of the prompt.
    #[error("{0}")]
    File(String),
    /// The prompt is not a valid template.
    #[error("{0}")]
    Prompt(String),
    /// The file has prompts, and no model is named.
    #[error("expected the model that answers")]
    NoModel,
}

/// What is in the file.
#[derive(Debug)]
enum Content {
    /// Requests, and the path that they call.
    Requests { text: String, endpoint: String },
    Prompts {
        model: String,
        template: Template,
        table: Table,
    },
}

/// A line of the output.
#[derive(Debug, Deserialize)]
struct OutputLine {
    custom_id: String,
    response: Option<Value>,
}

impl OutputLine {
    /// The text of the answer, if there is one.
    fn text(&self) -> Option<&str> {
        let answer = self.response.as_ref()?;
        answer.pointer("/body/choices/0/message/content")?.as_str()
    }
}

impl Input {
    /// Reads a file.
    ///
    /// # Errors
    /// Says whether the file, the prompt or the model is wrong.
    pub fn read(path: &Path, options: InputOptions<'_>) -> Result<Self, InputError> {
        let fail = InputError::File;
        let bytes = fs::read(path).map_err(|error| fail(error.to_string()))?;
        let (template, table) = match options.prompt {
            Some(prompt) => {
                let template = Template::read(prompt).map_err(InputError::Prompt)?;
                let table = Table::read(&bytes, options.encoding, &template);
                (template, table.map_err(fail)?)
            }
            None => {
                let text = decode(&bytes).ok_or_else(|| fail("expected UTF-8".to_owned()))?;
                if let Some(endpoint) = endpoint(&text) {
                    return Ok(Self(Content::Requests { text, endpoint }));
                }
                Table::of_lines(&text)
            }
        };
        let model = options.model.ok_or(InputError::NoModel)?.to_owned();
        Ok(Self(Content::Prompts {
            model,
            template,
            table,
        }))
    }

    /// The path that all requests call.
    pub(super) fn endpoint(&self) -> &str {
        match &self.0 {
            Content::Requests { endpoint, .. } => endpoint,
            Content::Prompts { .. } => CHAT,
        }
    }

    /// The requests, each on a line. The id of a prompt is the number of its row.
    pub(super) fn requests(&self) -> Cow<'_, str> {
        let (model, template, table) = match &self.0 {
            Content::Requests { text, .. } => return Cow::Borrowed(text),
            Content::Prompts {
                model,
                template,
                table,
            } => (model, template, table),
        };
        let requests = table.prompts(template).into_iter().map(|(number, prompt)| {
            let messages = [json!({ "role": "user", "content": prompt })];
            let body = json!({ "model": model, "messages": messages });
            let id = number.to_string();
            let request = json!({ "custom_id": id, "method": "POST", "url": CHAT, "body": body });
            format!("{request}\n")
        });
        Cow::Owned(requests.collect())
    }

    /// Puts the answers into the form of the file. `results` are lines of OpenAI's output file.
    ///
    /// # Errors
    /// If a line is not of this form.
    pub fn with_answers(
        &self,
        results: String,
        daemon: &DaemonClient,
    ) -> Result<String, ClientError> {
        let Content::Prompts { table, .. } = &self.0 else {
            return Ok(results);
        };
        let lines = results.lines().map(|line| daemon.read(line.as_bytes()));
        let lines = lines.collect::<Result<Vec<OutputLine>, _>>()?;
        let answers = lines.iter();
        let answers = answers.filter_map(|line| Some((line.custom_id.parse().ok()?, line.text()?)));
        Ok(table.with_answers(&answers.collect::<BTreeMap<usize, &str>>()))
    }
}

/// The path that the first request calls. `None` if the lines are no requests.
fn endpoint(text: &str) -> Option<String> {
    let first = text.lines().find(|line| !line.trim().is_empty())?;
    let request: Value = serde_json::from_str(first).ok()?;
    Some(request.get("url")?.as_str()?.to_owned())
}
