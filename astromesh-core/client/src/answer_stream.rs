//! Reads the streamed answer of a model or an agent from its server-sent events.

use crate::client::{EventStream, error_in};
use crate::error::ClientError;
use astromesh_core::api::RunAnswer;
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::answer_outcome::AnswerOutcome;
use astromesh_core::model_api::answer_reader::{AnswerReader, TextAnswer};
use astromesh_core::runs::judge::{RunJudge, Verdict};
use astromesh_core::text::{excerpt, printable};
use serde_json::Value;
use std::mem::take;
use tokio::time::timeout_at;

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
        answer: StreamedAnswer::default(),
        steps: 0,
        has_text: false,
        display,
        reader: AnswerReader::of_stream(TextAnswer::of(ModelApi::ChatCompletions)),
        unknown: String::new(),
        shown_answer: String::new(),
        error: None,
    };
    if is_run {
        collector.read_run(&mut events).await?;
    } else {
        collector.read_model(&mut events).await?;
    }
    if collector.display.is_none() {
        collector.answer.text = Some(printable(&collector.answer.original));
    }
    Ok(collector.answer)
}

struct AnswerCollector<'a, D> {
    answer: StreamedAnswer,
    /// How many steps of the run have been shown.
    steps: usize,
    /// Whether there was text since the last step.
    has_text: bool,
    display: Option<&'a mut D>,
    /// Judges the answer of a model, and a run of an unknown form, which often has the events of a model.
    reader: AnswerReader,
    /// The first error in such a stream.
    error: Option<String>,
    /// The `answer` of a run as far as it has been shown. A later event may extend it.
    shown_answer: String,
    /// The events of the server of an agent that streams in a form of its own. They are shown as they are.
    unknown: String,
}

impl<D: AnswerDisplay> AnswerCollector<'_, D> {
    async fn read_model(&mut self, events: &mut EventStream) -> Result<(), D::Error> {
        'stream: while let Some(new) = events.next().await? {
            for event in new {
                let json = serde_json::from_str(&event.data).unwrap_or_default();
                self.note_outcome(&event.data, error_in(&json));
                if event.data == "[DONE]" || self.error.is_some() {
                    break 'stream;
                }
                self.add(&json)?;
            }
        }
        Ok(self.check_outcome(events)?)
    }

    async fn read_run(&mut self, events: &mut EventStream) -> Result<(), D::Error> {
        let mut judge = RunJudge::default();
        let mut is_open = true;
        'stream: while is_open {
            let new = match judge.deadline() {
                Some(deadline) if !judge.is_unknown_form() => {
                    match timeout_at(deadline, events.next()).await {
                        Ok(Ok(new)) => new,
                        Ok(Err(_)) | Err(_) => None,
                    }
                }
                _ => events.next().await?,
            };
            is_open = new.is_some();
            for event in new.unwrap_or_else(|| events.finish()) {
                let json = judge.read_event(event.data.as_bytes());
                // In an event with a type, an error concerns only one step.
                let error =
                    error_in(&json).filter(|text| !text.is_empty() && json["type"].is_null());
                self.note_outcome(&event.data, error);
                if event.data == "[DONE]" || judge.is_decided() && !judge.is_unknown_form() {
                    break 'stream;
                }
                if self.add(&json)? {
                    continue;
                }
                if let Some(answer) = json["answer"].as_str() {
                    self.add_answer(answer, judge.is_unknown_form())?;
                } else if !self.has_text && self.unknown.len() < MAX_TEXT_BYTES {
                    self.unknown.extend([event.data.as_str(), "\n"]);
                }
            }
        }
        match judge.verdict() {
            Verdict::Answer(json) => self.end_run(RunAnswer::find(&json).unwrap_or_default()),
            Verdict::Failure(failure) => {
                Err(ClientError::StreamFailed(excerpt(&failure.reason)).into())
            }
            Verdict::UnknownForm(_) => {
                self.check_outcome(events)?;
                if self.has_text {
                    return Ok(());
                }
                let unknown = take(&mut self.unknown);
                self.add_text(&unknown)
            }
        }
    }

    /// Gives an event to the reader, and keeps the first error.
    fn note_outcome(&mut self, data: &str, error: Option<String>) {
        self.reader.read_event(data.as_bytes());
        let outcome = self.reader.outcome();
        if self.error.is_none() {
            self.error =
                error.or_else(|| outcome.is_failure().then(|| excerpt(&outcome.to_string())));
        }
    }

    /// Fails if the stream had an error, or lacks the last event of a model. The last event of other forms is not known.
    fn check_outcome(&mut self, events: &EventStream) -> Result<(), ClientError> {
        if let Some(reason) = self.error.take() {
            return Err(ClientError::StreamFailed(reason));
        }
        let has_other_form = !self.unknown.is_empty() || !self.shown_answer.is_empty();
        if has_other_form || *self.reader.outcome() == AnswerOutcome::Complete {
            return Ok(());
        }
        Err(ClientError::StreamFailed(format!(
            "{} ended the stream",
            events.url()
        )))
    }

    /// Shows the text or the step of an event. Returns whether it has a field for either.
    fn add(&mut self, event: &Value) -> Result<bool, D::Error> {
        let text = |path| Some(event.pointer(path)?.as_str()?.to_owned());
        let model = text("/model").filter(|model| !model.is_empty());
        self.answer.model = self.answer.model.take().or(model);
        let next = text("/astromesh/continued_by");
        self.answer.continued_by.extend(next);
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
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Shows what is new in the `answer` of an event, unless the text has come as `delta`. With `is_part`, all of it is new.
    fn add_answer(&mut self, answer: &str, is_part: bool) -> Result<(), D::Error> {
        if answer.is_empty() || self.has_text && self.shown_answer.is_empty() {
            return Ok(());
        }
        let new = match answer.strip_prefix(&self.shown_answer) {
            Some(rest) if !is_part => rest,
            _ => answer,
        };
        answer.clone_into(&mut self.shown_answer);
        self.add_text(new)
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
        if self.answer.original.is_empty() {
            self.add_text(&run.answer)?;
        }
        // The step that says it may have been shown.
        run.finish_reason = run.incomplete_reason().map(str::to_owned);
        run.steps.drain(..self.steps.min(run.steps.len()));
        self.answer.run = Some(run);
        Ok(())
    }
}
