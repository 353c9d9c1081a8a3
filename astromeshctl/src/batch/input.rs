//! The file of a batch: requests as OpenAI's batches have them, a prompt on each line, or a table with a prompt for each row.

use crate::batch::table::{Table, Template};
use crate::command::BatchOptions;
use crate::exit::CommandError;
use astromesh_client::client::DaemonClient;
use astromesh_core::text::one_line;
use astromesh_core::text_file::decode;
use serde::Deserialize;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// The path that prompts call.
const CHAT: &str = "/v1/chat/completions";

/// What is in the file.
#[derive(Debug)]
pub(super) enum Input {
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
    pub(super) fn read(path: &Path, wanted: &BatchOptions) -> Result<Self, CommandError> {
        let fail = |why: String| CommandError::Setting {
            name: "batch",
            why: format!("{}: {why}", one_line(&path.to_string_lossy())),
        };
        let bytes = fs::read(path).map_err(|error| fail(error.to_string()))?;
        let (template, table) = match &wanted.prompt {
            Some(prompt) => {
                let name = "--prompt";
                let template = Template::read(prompt);
                let template = template.map_err(|why| CommandError::Setting { name, why })?;
                let table = Table::read(&bytes, wanted.encoding.as_deref(), &template);
                (template, table.map_err(fail)?)
            }
            None => {
                let text = decode(&bytes).ok_or_else(|| fail("expected UTF-8".to_owned()))?;
                if let Some(endpoint) = endpoint(&text) {
                    return Ok(Self::Requests { text, endpoint });
                }
                Table::of_lines(&text)
            }
        };
        let model = wanted.model.clone().ok_or_else(|| CommandError::Setting {
            name: "--model",
            why: "expected the model that answers: astromeshctl models shows all".to_owned(),
        })?;
        Ok(Self::Prompts {
            model,
            template,
            table,
        })
    }

    /// The path that all requests call.
    pub(super) fn endpoint(&self) -> &str {
        match self {
            Self::Requests { endpoint, .. } => endpoint,
            Self::Prompts { .. } => CHAT,
        }
    }

    /// The requests, each on a line. The id of a prompt is the number of its row.
    pub(super) fn requests(&self) -> Cow<'_, str> {
        let (model, template, table) = match self {
            Self::Requests { text, .. } => return Cow::Borrowed(text),
            Self::Prompts {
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
    pub(super) fn with_answers(
        &self,
        results: String,
        daemon: &DaemonClient,
    ) -> Result<String, CommandError> {
        let Self::Prompts { table, .. } = self else {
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
