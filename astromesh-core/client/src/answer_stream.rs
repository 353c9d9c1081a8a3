//! Reads the streamed answer of a model or an agent from its server-sent events.

use crate::client::{EventStream, error_in};
use crate::error::ClientError;
use astromesh_core::api::RunAnswer;
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::answer_outcome::AnswerOutcome;
use astromesh_core::model_api::answer_reader::{AnswerReader, TextAnswer};
use astromesh_core::text::{excerpt, printable};
use serde::Deserialize;
use serde_json::Value;

/// The longest answer that is kept, for a pipe or for the next question.
const MAX_TEXT_BYTES: usize = 64 * 1_024 * 1_024;

/// Shows an answer while it arrives. An error of a method ends the reading.
pub trait AnswerDisplay {
    /// The errors of the display, and those of the stream.
    type Error: From<ClientError>;

    /// Shows the next part of the answer.
    fn show_text(&mut self, text: &str) -> Result<(), Self::Error>;

    /// Shows the next part of the reasoning of a model, which is not part of the answer.
    fn show_thought(&mut self, thought: &str) -> Result<(), Self::Error>;

    /// Shows a step of a run in which the agent has called a tool.
    fn show_tool_call(&mut self, step: &Value) -> Result<(), Self::Error>;
}

/// What is known of an answer at its end.
#[derive(Debug, Default)]
pub struct StreamedAnswer {
    /// The escaped text, unless a display has shown it.
    pub text: Option<String>,
    /// The text as it was written, for the history of a conversation.
    pub original: String,
    /// What the model calls itself.
    pub model: Option<String>,
    /// The servers that continued the answer after others broke off.
    pub continued_by: Vec<String>,
    /// The last event of a run, without the steps that have been shown.
    pub run: Option<RunAnswer>,
}

/// Reads the answer of a model, or the run of an agent, to its end.
///
/// # Errors
/// If it ends before it is complete, or the display fails.
pub async fn read<D: AnswerDisplay>(
    mut events: EventStream,
    is_run: bool,
    display: Option<&mut D>,
) -> Result<StreamedAnswer, D::Error> {
    let mut collector = AnswerCollector {
        is_run,
        answer: StreamedAnswer::default(),
        steps: 0,
        has_text: false,
        display,
        reader: AnswerReader::of_stream(TextAnswer::of(ModelApi::ChatCompletions)),
        unknown: String::new(),
    };
    collector.read(&mut events).await?;
    if collector.display.is_none() {
        collector.answer.text = Some(printable(&collector.answer.original));
    }
    Ok(collector.answer)
}

struct AnswerCollector<'a, D> {
    is_run: bool,
    answer: StreamedAnswer,
    /// How many steps of the run have been shown.
    steps: usize,
    /// Whether there was text since the last step.
    has_text: bool,
    display: Option<&'a mut D>,
    reader: AnswerReader,
    /// The events of the server of an agent that streams in a form of its own. They are shown as they are.
    unknown: String,
}

impl<D: AnswerDisplay> AnswerCollector<'_, D> {
    async fn read(&mut self, events: &mut EventStream) -> Result<(), D::Error> {
        'stream: while let Some(new) = events.next().await? {
            for event in new {
                self.reader.read_event(event.data.as_bytes());
                if event.data == "[DONE]" {
                    break 'stream;
                }
                self.add(&event.data)?;
            }
        }
        let unknown = std::mem::take(&mut self.unknown);
        let is_complete =
            self.answer.run.is_some() || *self.reader.outcome() == AnswerOutcome::Complete;
        match is_complete || !unknown.is_empty() {
            true if self.has_text => Ok(()),
            true => self.add_text(&unknown),
            false => {
                Err(ClientError::StreamFailed(format!("{} ended the stream", events.url())).into())
            }
        }
    }

    fn add(&mut self, data: &str) -> Result<(), D::Error> {
        let event: Value = serde_json::from_str(data).unwrap_or_default();
        let outcome = self.reader.outcome();
        let failure = outcome.is_failure().then(|| excerpt(&outcome.to_string()));
        if let Some(reason) = error_in(&event).or(failure) {
            return Err(ClientError::StreamFailed(reason).into());
        }
        if let Some(choice) = event.pointer("/choices/0") {
            // If a server does not stream, its answer is the only event.
            let message = choice.get("delta").or_else(|| choice.get("message"));
            let field = |name| message?.get(name)?.as_str();
            if let Some(thought) = field("reasoning_content").or_else(|| field("reasoning")) {
                self.add_thought(thought)?;
            }
            if let Some(text) = field("content").or_else(|| field("refusal")) {
                self.add_text(text)?;
            }
        } else if let Some(text) = event.get("delta").and_then(Value::as_str) {
            self.add_text(text)?;
        } else if let Some(step) = event.get("step") {
            self.add_step(step)?;
        } else if let Ok(run) = RunAnswer::deserialize(&event) {
            self.end_run(run)?;
        } else if self.is_run && !self.has_text && self.unknown.len() < MAX_TEXT_BYTES {
            self.unknown.extend([data, "\n"]);
        }
        let text = |path| Some(event.pointer(path)?.as_str()?.to_owned());
        let model = text("/model").filter(|model| !model.is_empty());
        self.answer.model = self.answer.model.take().or(model);
        let next = text("/astromesh/continued_by");
        self.answer.continued_by.extend(next);
        Ok(())
    }

    fn add_text(&mut self, text: &str) -> Result<(), D::Error> {
        self.has_text |= !text.is_empty();
        let original = &mut self.answer.original;
        let is_kept = original.len() + text.len() <= MAX_TEXT_BYTES;
        if is_kept {
            original.push_str(text);
        }
        match &mut self.display {
            Some(display) => display.show_text(text),
            None if is_kept => Ok(()),
            None => Err(ClientError::StreamFailed(format!(
                "it is longer than {MAX_TEXT_BYTES} bytes"
            ))
            .into()),
        }
    }

    /// Shows what a model thinks. It is no part of the answer, so a pipe does not get it.
    fn add_thought(&mut self, thought: &str) -> Result<(), D::Error> {
        match &mut self.display {
            Some(display) => display.show_thought(thought),
            None => Ok(()),
        }
    }

    fn add_step(&mut self, step: &Value) -> Result<(), D::Error> {
        self.steps += 1;
        if !step.get("tool").is_some_and(Value::is_string) {
            return Ok(());
        }
        // The answer comes after the last call.
        self.has_text = false;
        if let Some(display) = &mut self.display {
            display.show_tool_call(step)?;
        }
        Ok(())
    }

    fn end_run(&mut self, mut run: RunAnswer) -> Result<(), D::Error> {
        if !self.has_text {
            self.add_text(&run.answer)?;
        }
        // The step that says it may have been shown.
        run.finish_reason = run.incomplete_reason().map(str::to_owned);
        run.steps.drain(..self.steps.min(run.steps.len()));
        self.answer.run = Some(run);
        Ok(())
    }
}
