//! The one reader of answers. It says for each part whether that is output, and gives one [`AnswerOutcome`]. It changes nothing, and
//! parses only the few events that may end an answer.

use super::ModelApi;
use super::answer_outcome::AnswerOutcome;
use super::chat_completions::{has_finish_reason, is_only_role};
use super::error_reason::error_reason;
use super::markers::{Markers, has_field};
use super::responses::RESPONSE_ENDS;
use super::row::{Completion, Stream};
use crate::api::SERVER_ERROR_HEADER;
use crate::http::response::{is_event_stream, is_stream};
use crate::http::{BoxError, chain};
use crate::json_tree;
use crate::streams::event_splitter::{Delimiter, EventSplitter, MAX_HELD_BYTES, SplitEvents};
use hyper::body::{Bytes, Frame};
use hyper::header::{CONTENT_ENCODING, HeaderMap};
use memchr::memmem;
use serde_json::Value;
use std::collections::BTreeSet;
use std::mem::replace;
use std::sync::LazyLock;

/// An event names its type within so many bytes.
const TYPE_BYTES: usize = 256;

/// What a client expects who has asked a model for text. Other answers have no last event that a node knows.
#[derive(Clone, Copy, Debug)]
pub struct TextAnswer {
    /// The API of the request.
    pub api: ModelApi,
    /// How many choices must end.
    pub choices: u64,
}

/// Reads the body of a successful response while it passes.
#[derive(Debug)]
pub struct AnswerReader {
    text: Option<TextAnswer>,
    form: Form,
    outcome: AnswerOutcome,
    has_output: bool,
    ended_choices: BTreeSet<u16>,
    /// Whether a message has a `stop_reason`. `None` before the first event that could have one.
    has_stop_reason: Option<bool>,
    /// Whether the last event was too long to be read, and began like the end of an answer.
    may_have_ended: bool,
}

#[derive(Debug)]
enum Form {
    Stream(Delimiter, EventSplitter),
    /// A text in one JSON value: its parts so far, and their length.
    Whole(Vec<Bytes>, usize),
    /// Any other body. It is complete unless it breaks off.
    Opaque,
    Ended,
}

impl TextAnswer {
    /// An answer with one choice.
    pub const fn of(api: ModelApi) -> Self {
        Self { api, choices: 1 }
    }

    /// What ends each event of its stream.
    pub fn delimiter(self) -> Delimiter {
        if self.api.row().stream == Stream::Lines {
            Delimiter::Newline
        } else {
            Delimiter::EmptyLine
        }
    }
}

impl AnswerReader {
    /// For the response with these headers.
    pub fn new(headers: &HeaderMap, text: Option<TextAnswer>) -> Self {
        let stream = |delimiter| Form::Stream(delimiter, EventSplitter::new(delimiter));
        let form = match text {
            _ if headers
                .get(CONTENT_ENCODING)
                .is_some_and(|it| it != "identity") =>
            {
                Form::Opaque
            }
            Some(text) if is_stream(headers) => stream(text.delimiter()),
            Some(_) => Form::Whole(Vec::new(), 0),
            None if is_event_stream(headers) => stream(Delimiter::EmptyLine),
            None if is_stream(headers) => stream(Delimiter::Newline),
            None => Form::Opaque,
        };
        let mut reader = Self::with(form, text);
        if text.is_some() && headers.contains_key(SERVER_ERROR_HEADER) {
            // Only the node of the server knows all its signs.
            reader.cut_off("its server has not finished it".to_owned());
        }
        reader
    }

    /// For a stream of this text.
    pub fn of_stream(text: TextAnswer) -> Self {
        let delimiter = text.delimiter();
        Self::with(
            Form::Stream(delimiter, EventSplitter::new(delimiter)),
            Some(text),
        )
    }

    fn with(form: Form, text: Option<TextAnswer>) -> Self {
        Self {
            text,
            form,
            outcome: AnswerOutcome::Abandoned,
            has_output: false,
            ended_choices: BTreeSet::new(),
            has_stop_reason: None,
            may_have_ended: false,
        }
    }

    /// The outcome if nobody reads on. It is [`AnswerOutcome::Abandoned`] while the answer is under way.
    pub fn outcome(&self) -> &AnswerOutcome {
        &self.outcome
    }

    /// Whether any part was output.
    pub fn has_output(&self) -> bool {
        self.has_output
    }

    /// Reads what a body has returned. `is_last` is its `is_end_stream`, after which nobody polls it again. Returns whether that is output.
    pub fn read_frame(
        &mut self,
        frame: Option<&Result<Frame<Bytes>, BoxError>>,
        is_last: bool,
    ) -> bool {
        let mut is_output = false;
        match frame {
            Some(Ok(frame)) => is_output = frame.data_ref().is_some_and(|part| self.read(part)),
            Some(Err(error)) => self.cut_off(chain(&**error)),
            None => {}
        }
        if is_last || frame.is_none() {
            self.end();
        }
        is_output
    }

    /// Reads the next part of the body. Returns whether it has output, and not only signs of life, progress reports or a failure.
    pub fn read(&mut self, part: &Bytes) -> bool {
        let is_output = match &mut self.form {
            Form::Stream(delimiter, splitter) => {
                let delimiter = *delimiter;
                let was_inside_event = splitter.is_inside_event();
                let SplitEvents { long, whole } = splitter.take(part.clone());
                if !long.is_empty() && !was_inside_event {
                    self.may_have_ended = self.may_be_end(&long);
                }
                self.may_have_ended &= whole.trim_ascii().is_empty();
                self.read_events(delimiter, &whole);
                !long.is_empty() || self.is_output(if whole.is_empty() { part } else { &whole })
            }
            Form::Whole(parts, bytes) => {
                parts.push(part.clone());
                *bytes += part.len();
                if *bytes > MAX_HELD_BYTES {
                    self.form = Form::Opaque;
                }
                // OpenRouter and DeepSeek keep the connection open with empty lines.
                !part.trim_ascii_start().is_empty()
            }
            Form::Opaque | Form::Ended => !part.is_empty(),
        };
        let is_output = is_output && !self.outcome.is_failure();
        self.has_output |= is_output;
        is_output
    }

    /// The body has ended without an error. Without chunked encoding, a crash of the server looks the same.
    pub fn end(&mut self) {
        let mut is_complete = true;
        match replace(&mut self.form, Form::Ended) {
            Form::Stream(delimiter, mut splitter) => {
                // Some servers leave out the last line break.
                self.read_events(delimiter, &splitter.finish());
                is_complete =
                    self.text.is_none() || self.may_have_ended && !splitter.is_inside_event();
            }
            Form::Whole(parts, _) => {
                let completion = self.completion();
                self.outcome = match &parts[..] {
                    [only] => AnswerOutcome::of_whole(only, completion),
                    _ => AnswerOutcome::of_whole(&parts.concat(), completion),
                };
            }
            Form::Opaque | Form::Ended => {}
        }
        if is_complete {
            self.complete();
        } else if self.outcome == AnswerOutcome::Abandoned {
            self.cut_off("the stream ended before its last event".to_owned());
        }
    }

    /// Reads the data of one event, for a caller that splits the stream itself.
    pub fn read_event(&mut self, data: &[u8]) {
        if data.trim_ascii() == b"[DONE]" {
            return self.complete();
        }
        let Ok(event) = json_tree::outline_lossy(data) else {
            return;
        };
        let Some(text) = self.text else {
            return self.read_other_event(&event, data);
        };
        if self.outcome.is_failure() {
            return;
        }
        if let Some(failure) = AnswerOutcome::failure_in(&event) {
            self.outcome = failure;
        } else if self.is_last(text, &event) {
            if self.has_stop_reason == Some(false) {
                // vLLM ends a message in this way that it has aborted.
                self.outcome = AnswerOutcome::Aborted("stop_reason null".to_owned());
            }
            self.complete();
        }
    }

    fn completion(&self) -> Option<Completion> {
        self.text?.api.completion()
    }

    /// A stream of an unknown form may go on after an error, so only its last event counts.
    fn read_other_event(&mut self, event: &Value, data: &[u8]) {
        // MCP sends the errors of its callers with the status 200, too.
        if !event.is_object()
            || !event["jsonrpc"].is_null()
            || matches!(self.outcome, AnswerOutcome::Aborted(_))
        {
            return;
        }
        self.outcome = match AnswerOutcome::failure_in(event) {
            // The words of an agent do not say who is at fault.
            Some(AnswerOutcome::Refused(error)) => AnswerOutcome::Failed(error),
            Some(failure) => failure,
            None if event["type"].is_null() && !event["detail"].is_null() => {
                AnswerOutcome::Failed(error_reason(data).into())
            }
            None => AnswerOutcome::Abandoned,
        };
    }

    fn read_events(&mut self, delimiter: Delimiter, events: &[u8]) {
        let markers = end_markers(self.completion());
        if !self.outcome.is_failure() && markers.is_some_and(|markers| !markers.are_in(events)) {
            return;
        }
        for event in delimiter.split(events) {
            let may_end = match markers {
                Some(markers) => markers.are_in(event),
                None => !has_field(event, "\"stop\"", "false"),
            };
            if !self.outcome.is_failure() && !may_end {
                continue;
            }
            if delimiter == Delimiter::Newline {
                self.read_event(event);
                continue;
            }
            let lines: Vec<_> = Delimiter::Newline
                .split(event)
                .filter_map(|line| line.strip_prefix(b"data:"))
                .collect();
            // Several lines are one value, or the server has left out the empty lines between its events.
            if lines.len() > 1 {
                self.read_event(&lines.concat());
            }
            for line in lines {
                self.read_event(line);
            }
        }
    }

    fn is_last(&mut self, text: TextAnswer, event: &Value) -> bool {
        let Some(completion) = text.api.completion() else {
            return false;
        };
        match completion {
            Completion::StopReason => {
                if event["type"] == "message_delta" && event["delta"].is_object() {
                    let has_reason = event["delta"]["stop_reason"].is_string();
                    self.has_stop_reason = self.has_stop_reason.max(Some(has_reason));
                }
                event["type"] == "message_stop"
            }
            Completion::ResponseEvent => RESPONSE_ENDS.iter().any(|end| event["type"] == *end),
            Completion::DoneFlag => event["done"] == true,
            Completion::StopFlag => {
                // The client may have left out the index.
                if event.is_object() && event["stop"] != false {
                    self.ended_choices
                        .extend(u16::try_from(self.ended_choices.len()));
                }
                self.ended_choices.len() as u64 >= text.choices.max(1)
            }
            Completion::FinishReason => {
                for choice in event["choices"].as_array().into_iter().flatten() {
                    if has_finish_reason(choice) {
                        let index = choice["index"].as_u64().unwrap_or_default();
                        self.ended_choices.extend(u16::try_from(index));
                    }
                }
                self.ended_choices.len() as u64 >= text.choices.max(1)
            }
        }
    }

    /// Whether a long event that begins like this can end the answer.
    fn may_be_end(&self, beginning: &[u8]) -> bool {
        let beginning = &beginning[..beginning.len().min(TYPE_BYTES)];
        match self.completion() {
            Some(Completion::ResponseEvent) => RESPONSE_ENDS
                .iter()
                .any(|end| memmem::find(beginning, end.as_bytes()).is_some()),
            // These repeat the prompt in their last event.
            Some(Completion::DoneFlag | Completion::StopFlag) => true,
            Some(Completion::FinishReason | Completion::StopReason) | None => false,
        }
    }

    fn is_output(&self, events: &[u8]) -> bool {
        static DELTA: LazyLock<Markers> = LazyLock::new(|| Markers::new(&["delta"]));
        // llama.cpp sends this after each step of a prompt, if the request has `return_progress`.
        static PROGRESS: LazyLock<Markers> =
            LazyLock::new(|| Markers::new(&["\"prompt_progress\""]));
        let stream = self.text.map(|text| text.api.row().stream);
        if matches!(stream, Some(Stream::Messages | Stream::Responses)) {
            // These streams begin before the server has read the prompt.
            return DELTA.are_in(events);
        }
        let is_data = |line: &[u8]| {
            !matches!(line.trim_ascii_start(), [] | [b':', ..])
                && !PROGRESS.are_in(line)
                && (self.has_output || !is_only_role(line))
        };
        !events.starts_with(b"event: ping\n") && Delimiter::Newline.split(events).any(is_data)
    }

    fn complete(&mut self) {
        if self.outcome == AnswerOutcome::Abandoned {
            self.outcome = AnswerOutcome::Complete;
        }
    }

    /// What breaks after the last event takes nothing from the answer.
    fn cut_off(&mut self, reason: String) {
        self.form = Form::Ended;
        if self.outcome == AnswerOutcome::Abandoned {
            self.outcome = AnswerOutcome::CutOff(reason);
        }
    }
}

/// What each event has that may end such an answer. `None` if such an event only lacks something.
fn end_markers(completion: Option<Completion>) -> Option<&'static Markers> {
    const ERROR: &str = "error\"";
    const FINISH: &str = "\"finish_reason\"";
    const FAILED: &str = "response.failed";
    const DONE: &str = "[DONE]";
    static COMPLETIONS: LazyLock<Markers> = LazyLock::new(|| Markers::new(&[ERROR, FINISH, DONE]));
    static MESSAGES: LazyLock<Markers> =
        LazyLock::new(|| Markers::new(&[ERROR, "message_delta", "message_stop", DONE]));
    static RESPONSES: LazyLock<Markers> =
        LazyLock::new(|| Markers::new(&[ERROR, FAILED, RESPONSE_ENDS[0], RESPONSE_ENDS[1], DONE]));
    static OLLAMA: LazyLock<Markers> = LazyLock::new(|| Markers::new(&[ERROR, "\"done\""]));
    static OTHERS: LazyLock<Markers> =
        LazyLock::new(|| Markers::new(&[ERROR, FINISH, FAILED, "\"detail\""]));
    match completion {
        Some(Completion::StopReason) => Some(&MESSAGES),
        Some(Completion::ResponseEvent) => Some(&RESPONSES),
        Some(Completion::DoneFlag) => Some(&OLLAMA),
        Some(Completion::FinishReason) => Some(&COMPLETIONS),
        Some(Completion::StopFlag) => None,
        None => Some(&OTHERS),
    }
}

#[cfg(test)]
mod tests;
