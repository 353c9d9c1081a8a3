//! The results of a batch, and of the batches that have retried its failed requests.

use crate::client::{DaemonClient, error_in};
use crate::error::ClientError;
use astromesh_core::api::incomplete_reason;
use astromesh_core::text::printable;
use serde::Deserialize;
use serde::de::{Deserializer, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::fmt;

/// Lines of OpenAI's output files and error files. Of two results of one request, the later one stays.
#[derive(Debug, Default)]
pub struct Results {
    lines: Vec<ResultLine>,
    /// The place of the result of each `custom_id`.
    places: BTreeMap<String, usize>,
}

#[derive(Debug)]
struct ResultLine {
    text: String,
    is_failure: bool,
}

/// A line of an input file or of an output file.
#[derive(Deserialize)]
pub(super) struct Identified {
    pub(super) custom_id: String,
}

impl Results {
    /// Downloads the results that a batch has so far, and adds them. A file that was deleted or has expired adds none.
    ///
    /// # Errors
    /// If a download fails.
    pub async fn download(
        &mut self,
        daemon: &DaemonClient,
        batch: &str,
    ) -> Result<(), ClientError> {
        let digits = batch.trim_start_matches("batch_");
        for (kind, is_failure) in [("output", false), ("errors", true)] {
            let path = format!("/v1/files/file-{kind}-{digits}/content");
            let file = match daemon.with_new_deadline().download(&path).await {
                Err(ClientError::Refused { status: 404, .. }) => continue,
                file => file?,
            };
            for line in file
                .split(|byte| *byte == b'\n')
                .filter(|it| !it.is_empty())
            {
                let Identified { custom_id } = daemon.read(line)?;
                let text = daemon.text(line)?;
                let result = ResultLine { text, is_failure };
                let place = *self.places.entry(custom_id).or_insert(self.lines.len());
                match self.lines.get_mut(place) {
                    Some(earlier) => *earlier = result,
                    None => self.lines.push(result),
                }
            }
        }
        Ok(())
    }

    /// How many requests have a result.
    pub fn count(&self) -> usize {
        self.lines.len()
    }

    /// All results as JSON Lines: the answers, then the failures.
    pub fn to_json_lines(&self) -> String {
        let of = |is_failure| {
            self.lines
                .iter()
                .filter(move |it| it.is_failure == is_failure)
        };
        let lines = of(false).chain(of(true));
        lines.map(|line| printable(&line.text) + "\n").collect()
    }

    /// Why the first request has failed that has no answer, escaped.
    pub fn first_error(&self) -> Option<String> {
        let line = self.lines.iter().find(|line| line.is_failure)?;
        let line: Value = serde_json::from_str(&line.text).ok()?;
        error_in(&line["response"]["body"]).or_else(|| error_in(&line))
    }

    /// The line with the answer to a request.
    pub(super) fn answer(&self, id: &str) -> Option<&str> {
        let line = &self.lines[*self.places.get(id)?];
        (!line.is_failure).then_some(&line.text)
    }

    /// The text of the answer to a chat request. `None` if it is empty or cut, which a table could not show.
    pub(super) fn text(&self, id: &str) -> Option<String> {
        let field = |json, name| {
            let fields: BTreeMap<String, &RawValue> = serde_json::from_str(json).ok()?;
            Some(fields.get(name)?.get())
        };
        let choices = field(
            field(field(self.answer(id)?, "response")?, "body")?,
            "choices",
        )?;
        let choices: Vec<&RawValue> = serde_json::from_str(choices).ok()?;
        let choice = choices.first()?.get();
        let end = field(choice, "finish_reason").and_then(lossy_text);
        if end.as_deref().and_then(incomplete_reason).is_some() {
            return None;
        }
        let content = field(field(choice, "message")?, "content")?;
        let text: String = match serde_json::from_str::<Vec<Value>>(content) {
            Ok(parts) => parts.iter().filter_map(|it| it["text"].as_str()).collect(),
            Err(_) => lossy_text(content)?,
        };
        (!text.trim().is_empty()).then_some(text)
    }
}

/// The text of a JSON string. A limit on tokens can end it with half of a surrogate pair, which serde_json only reads as bytes.
fn lossy_text(json: &str) -> Option<String> {
    struct Lossy;
    impl Visitor<'_> for Lossy {
        type Value = String;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a string")
        }

        fn visit_bytes<E>(self, bytes: &[u8]) -> Result<String, E> {
            Ok(String::from_utf8_lossy(bytes).into_owned())
        }
    }
    let mut json = serde_json::Deserializer::from_str(json);
    json.deserialize_bytes(Lossy).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_whole_text_is_an_answer_in_a_table() {
        for (content, end, expected) in [
            (json!("Der Stuhl."), json!("stop"), Some("Der Stuhl.")),
            (json!("Der Stuhl."), json!(null), Some("Der Stuhl.")),
            (json!("Der Ti"), json!("length"), None),
            (json!("Der Ti"), json!("content_filter"), None),
            (json!(""), json!("stop"), None),
            (json!([{"text": "\n"}]), json!("stop"), None),
        ] {
            let choice = json!({"message": {"content": content}, "finish_reason": end});
            let text = json!({"response": {"body": {"choices": [choice]}}}).to_string();
            let results = Results {
                lines: vec![ResultLine {
                    text,
                    is_failure: false,
                }],
                places: [("1".to_owned(), 0)].into(),
            };
            assert_eq!(results.text("1").as_deref(), expected, "{choice}");
            // The lines of `batch ID` have each answer as it is.
            assert!(results.to_json_lines().contains(&choice.to_string()));
        }
    }
}
