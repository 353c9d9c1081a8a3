//! The streamed answer of a model or an agent. A terminal shows it while it arrives, and a pipe gets it when it is complete.

use crate::exit::CommandError;
use crate::text::styled;
use anstyle::Style;
use astromesh_client::client::{EventStream, error_in};
use astromesh_client::error::ClientError;
use astromesh_core::api::RunAnswer;
use astromesh_core::text::{one_line, printable};
use serde::Deserialize;
use serde_json::Value;
use std::io::{self, IsTerminal, Write};

/// The longest answer that is kept, for a pipe or for the next question.
const MAX_TEXT_BYTES: usize = 64 * 1_024 * 1_024;

/// Whether answers are shown while they arrive.
pub(crate) fn is_live() -> bool {
    io::stdout().is_terminal()
}

/// What is known of an answer at its end.
#[derive(Debug, Default)]
pub(crate) struct StreamedAnswer {
    /// The text, unless a terminal has shown it.
    pub(crate) text: Option<String>,
    /// The text as it was written, for the history of a conversation.
    pub(crate) original: String,
    /// What the model calls itself.
    pub(crate) model: Option<String>,
    /// The servers that continued the answer after others broke off.
    pub(crate) continued_by: Vec<String>,
    /// The last event of a run, without the steps that have been shown.
    pub(crate) run: Option<RunAnswer>,
}

/// Reads the answer of a model, or the run of an agent, to its end.
///
/// # Errors
/// If it ends before it is complete.
pub(crate) async fn read(
    mut events: EventStream,
    is_run: bool,
) -> Result<StreamedAnswer, CommandError> {
    let mut reader = AnswerReader {
        is_run,
        screen: is_live().then(Screen::default),
        ..AnswerReader::default()
    };
    let read = reader.read(&mut events).await;
    match &mut reader.screen {
        Some(screen) => screen.end_line()?,
        None => reader.answer.text = Some(printable(&reader.answer.original)),
    }
    read.map(|()| reader.answer)
}

#[derive(Default)]
struct AnswerReader {
    is_run: bool,
    answer: StreamedAnswer,
    /// How many steps of the run have been shown.
    steps: usize,
    /// Whether there was text since the last step.
    has_text: bool,
    screen: Option<Screen>,
    is_complete: bool,
    /// The events of the server of an agent that streams in a form of its own. They are shown as they are.
    unknown: String,
}

impl AnswerReader {
    async fn read(&mut self, events: &mut EventStream) -> Result<(), CommandError> {
        'stream: while let Some(new) = events.next().await? {
            for event in new {
                if event.data == "[DONE]" {
                    self.is_complete = true;
                    break 'stream;
                }
                self.add(&event.data)?;
            }
        }
        let unknown = std::mem::take(&mut self.unknown);
        match self.is_complete || !unknown.is_empty() {
            true if self.has_text => Ok(()),
            true => self.add_text(&unknown),
            false => Err(incomplete(format!("{} ended the stream", events.url()))),
        }
    }

    fn add(&mut self, data: &str) -> Result<(), CommandError> {
        let event: Value = serde_json::from_str(data).unwrap_or_default();
        if let Some(reason) = error_in(&event) {
            return Err(incomplete(reason));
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
            self.is_complete |= choice.get("finish_reason").is_some_and(Value::is_string);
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

    fn add_text(&mut self, text: &str) -> Result<(), CommandError> {
        self.has_text |= !text.is_empty();
        let original = &mut self.answer.original;
        let is_kept = original.len() + text.len() <= MAX_TEXT_BYTES;
        if is_kept {
            original.push_str(text);
        }
        match &mut self.screen {
            Some(screen) => screen.show_text(text),
            None if is_kept => Ok(()),
            None => Err(incomplete(format!(
                "it is longer than {MAX_TEXT_BYTES} bytes"
            ))),
        }
    }

    /// Shows what a model thinks. It is no part of the answer, so a pipe does not get it.
    fn add_thought(&mut self, thought: &str) -> Result<(), CommandError> {
        match &mut self.screen {
            Some(screen) => screen.show_thought(thought),
            None => Ok(()),
        }
    }

    fn add_step(&mut self, step: &Value) -> Result<(), CommandError> {
        self.steps += 1;
        let Some(call) = tool_step(step) else {
            return Ok(());
        };
        // The answer comes after the last call.
        self.has_text = false;
        if let Some(screen) = &mut self.screen {
            screen.end_line()?;
            // If stderr is closed, nobody reads this.
            let _ = writeln!(io::stderr(), "{}", printable(&call));
        }
        Ok(())
    }

    fn end_run(&mut self, mut run: RunAnswer) -> Result<(), CommandError> {
        if !self.has_text {
            self.add_text(&run.answer)?;
        }
        run.steps.drain(..self.steps.min(run.steps.len()));
        self.answer.run = Some(run);
        self.is_complete = true;
        Ok(())
    }
}

fn incomplete(why: String) -> CommandError {
    ClientError::StreamFailed(why).into()
}

/// A terminal on which an answer is written.
#[derive(Default)]
struct Screen {
    is_thinking: bool,
    is_within_line: bool,
}

impl Screen {
    fn show_text(&mut self, mut text: &str) -> Result<(), CommandError> {
        if self.is_thinking {
            text = text.trim_start();
            if text.is_empty() {
                return Ok(());
            }
            self.is_thinking = false;
            self.end_line()?;
            self.write("… done thinking\n\n", Style::new().dimmed())?;
        }
        self.write(text, Style::new())
    }

    fn show_thought(&mut self, thought: &str) -> Result<(), CommandError> {
        let style = Style::new().dimmed();
        if !self.is_thinking && !thought.is_empty() {
            self.is_thinking = true;
            self.end_line()?;
            self.write("Thinking …\n", style)?;
        }
        self.write(thought, style)
    }

    fn end_line(&mut self) -> Result<(), CommandError> {
        match self.is_within_line {
            true => self.write("\n", Style::new()),
            false => Ok(()),
        }
    }

    /// Writes at once. A terminal that is stopped with Ctrl-S blocks this, and Ctrl-C still ends the program.
    fn write(&mut self, text: &str, style: Style) -> Result<(), CommandError> {
        let text = printable(text);
        if text.is_empty() {
            return Ok(());
        }
        self.is_within_line = !text.ends_with('\n');
        let mut stdout = anstream::stdout().lock();
        let written = write!(stdout, "{}", styled(style, &text)).and_then(|()| stdout.flush());
        written.map_err(|error| CommandError::Unwritable {
            why: error.to_string(),
        })
    }
}

/// Describes a tool call: `called http_request {"url":…} (52 ms)`. Returns `None` for other steps.
pub(crate) fn tool_step(step: &Value) -> Option<String> {
    const LONGEST: usize = 120;
    let tool = step.get("tool")?.as_str()?;
    let shown = |name: &str| {
        let text = step
            .get(name)
            .map_or_else(String::new, |value| match value {
                Value::String(text) => text.clone(),
                other => other.to_string(),
            });
        let short: String = text.chars().take(LONGEST).collect();
        let ellipsis = if short.len() < text.len() { "…" } else { "" };
        format!("{}{ellipsis}", one_line(&short))
    };
    let outcome = match step.get("ok").and_then(Value::as_bool) {
        Some(false) => format!("; {}", shown("result")),
        _ => String::new(),
    };
    let (arguments, millis) = (shown("arguments"), shown("ms"));
    Some(format!(
        "called {} {arguments} ({millis} ms){outcome}",
        one_line(tool)
    ))
}
