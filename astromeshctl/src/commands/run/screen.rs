//! The output of a streamed answer. A terminal shows it while it arrives, and a pipe gets it when it is complete.

use crate::output::CommandError;
use crate::terminal::text::styled;
use anstyle::Style;
use astromesh_client::answer_stream::{self, AnswerDisplay, StreamedAnswer};
use astromesh_client::client::EventStream;
use astromesh_core::text::{one_line, printable};
use serde_json::Value;
use std::io::{self, IsTerminal, Write};

/// Whether answers are shown while they arrive.
pub(super) fn is_live() -> bool {
    io::stdout().is_terminal()
}

/// Reads the answer of a model, or the run of an agent, to its end.
///
/// # Errors
/// If it ends before it is complete, or the terminal cannot be written.
pub(super) async fn read(
    events: EventStream,
    is_run: bool,
) -> Result<StreamedAnswer, CommandError> {
    let mut screen = is_live().then(Screen::default);
    let answer = answer_stream::read(events, is_run, screen.as_mut()).await;
    if let Some(screen) = &mut screen {
        screen.end_line()?;
    }
    answer
}

/// A terminal on which an answer is written.
#[derive(Default)]
struct Screen {
    is_thinking: bool,
    is_within_line: bool,
}

impl AnswerDisplay for Screen {
    type Error = CommandError;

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

    fn show_tool_call(&mut self, step: &Value) -> Result<(), CommandError> {
        self.end_line()?;
        if let Some(call) = tool_step(step) {
            // If stderr is closed, nobody reads this.
            let _ = writeln!(io::stderr(), "{}", printable(&call));
        }
        Ok(())
    }
}

impl Screen {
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
pub(super) fn tool_step(step: &Value) -> Option<String> {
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
