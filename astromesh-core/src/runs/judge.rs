//! The state machine that decides how a run has ended. It does no I/O: its caller gives it the events of a stream, or JSON Lines.

use super::event::{Ending, RunEvent};
use crate::json_tree;
use crate::model_api::answer_outcome::AnswerOutcome;
use crate::model_api::error_reason::error_reason;
use hyper::body::Bytes;
use serde_json::{Value, json};
use std::hash::{DefaultHasher, Hasher};
use std::time::Duration;
use tokio::time::Instant;

/// How long a stream may stay open after its last event. A server may still store its history, and frameworks cancel a handler whose
/// connection closes.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest answer that is joined from parts.
const MAX_TEXT_BYTES: usize = 16 * 1_024 * 1_024;

/// How a run has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The JSON with the answer, as its server wrote it. [`RunAnswer::find`](crate::api::RunAnswer::find) reads it.
    Answer(Bytes),
    /// The run has failed.
    Failure(Failure),
    /// The response has no answer, and a form that only its client knows. A caller that needs an answer reports this failure.
    UnknownForm(Failure),
}

/// Why a run has no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The message. It is not escaped.
    pub reason: String,
    /// The JSON of the server's error. Without one, nobody knows how far the run has come.
    pub json: Option<Bytes>,
}

/// Judges one run.
#[derive(Debug, Default)]
pub struct RunJudge {
    state: State,
    /// Whether its caller needs only the kind of the verdict.
    discards_answer: bool,
    /// The parts of the text so far, for a server that does not repeat them at the end.
    text: String,
    text_bytes: usize,
    /// The failure of a model that the last event has forwarded. The text before it is no answer.
    model_failure: Option<AnswerOutcome>,
    form: Form,
}

#[derive(Debug, Default)]
enum State {
    /// No event could be the last one.
    #[default]
    Working,
    /// The answer counts if the stream ends now. It is empty, has grown before, or is a line, which later lines replace.
    Answering(Answer),
    /// The answer also counts if the stream breaks off, or is still open at this deadline.
    Answered(Answer, Instant),
    /// An event is an error if the stream ends now, and otherwise a report of progress.
    MayHaveFailed(Failure),
    /// The error counts unless the agent goes on before this deadline.
    Failed(Failure, Instant),
    /// The events have different answers, which only a client of `/run` can join. A later error still fails the run.
    InParts(Instant),
    /// No further event counts.
    Decided(Verdict, Instant),
}

/// An event with an answer. The length and the hash of its text show whether a later one extends it.
#[derive(Debug)]
struct Answer {
    json: Bytes,
    text_bytes: usize,
    text_hash: u64,
}

/// The signs that a stream has the node's format, or another one.
#[derive(Debug, Default)]
struct Form {
    is_lines: bool,
    has_known_output: bool,
    has_foreign_event: bool,
    is_last_event_foreign: bool,
}

impl RunJudge {
    /// Makes a judge that holds no answer in memory, so its [`Verdict::Answer`] has no text.
    pub(super) fn without_answer() -> Self {
        Self {
            discards_answer: true,
            ..Self::default()
        }
    }

    /// Reads the data of the next server-sent event. Returns its [outline](json_tree::outline), or null if it has no JSON object.
    pub fn read_event(&mut self, data: &[u8]) -> Value {
        // Each node on the way judges a stream, so plain text must cost little.
        let json = if data.contains(&b'{') { data } else { &[] };
        let outline = json_tree::outline_lossy(json).unwrap_or_default();
        if matches!(self.state, State::Decided(..)) {
            return outline;
        }
        if data.trim_ascii() == b"[DONE]" {
            self.read_done();
        } else if matches!(self.state, State::InParts(_)) {
            if matches!(RunEvent::new(&outline, json).ending, Some(Ending::Error)) {
                let verdict = Verdict::Failure(Failure::reported(data));
                self.state = State::Decided(verdict, close_deadline());
            }
        } else {
            let event = RunEvent::new(&outline, json);
            self.model_failure = AnswerOutcome::failure_in(&outline);
            self.read_text(event.delta);
            self.read_ending(event, data);
        }
        outline
    }

    /// Reads an event that has only this text.
    pub(super) fn read_delta(&mut self, delta: &str) {
        if !self.is_decided() {
            self.model_failure = None;
            self.read_text(delta);
            self.read_ending(RunEvent::of_text(delta), &[]);
        }
    }

    /// Reads the next line of JSON Lines. They have no `[DONE]`, so only an `answer` completes them.
    pub(super) fn read_line(&mut self, line: &[u8]) {
        self.form.is_lines = true;
        if matches!(self.state, State::MayHaveFailed(_)) {
            self.state = State::Working;
        }
        let outline = json_tree::outline_lossy(line).unwrap_or_default();
        self.read_ending(RunEvent::new(&outline, line), line);
    }

    /// Notes an event that the caller cannot read, for example because of its length.
    pub(super) fn skip_event(&mut self, has_answer: bool) {
        self.form.has_foreign_event = true;
        self.form.is_last_event_foreign = true;
        if has_answer && !self.is_decided() {
            self.state = State::Answered(self.answer("", b""), close_deadline());
        }
    }

    /// Whether no further event can give the run an answer, or change it.
    pub fn is_decided(&self) -> bool {
        matches!(self.state, State::InParts(_) | State::Decided(..))
    }

    /// When to stop reading, although the stream is still open. While there is a deadline, the verdict also holds if the stream breaks
    /// off. At any other time, that fails the run.
    pub fn deadline(&self) -> Option<Instant> {
        match self.state {
            _ if self.form.is_lines => None,
            State::Answered(_, at)
            | State::Failed(_, at)
            | State::InParts(at)
            | State::Decided(_, at) => Some(at),
            State::Working | State::Answering(_) | State::MayHaveFailed(_) => None,
        }
    }

    /// Whether the verdict so far is [`Verdict::UnknownForm`]. A caller that shows such a stream ignores the deadline.
    pub fn is_unknown_form(&self) -> bool {
        let form = &self.form;
        match &self.state {
            State::Working => form.has_foreign_event || form.is_lines,
            State::Answering(_) | State::Answered(..) => false,
            State::MayHaveFailed(_) if form.has_known_output => form.is_last_event_foreign,
            State::MayHaveFailed(_) => form.has_foreign_event,
            // A plain error ends a stream of any form: the node itself adds one at a timeout.
            State::Failed(..) => form.is_last_event_foreign && !form.has_known_output,
            State::InParts(_) => true,
            State::Decided(verdict, _) => matches!(verdict, Verdict::UnknownForm(_)),
        }
    }

    /// The verdict if the stream ends now.
    pub fn verdict(&self) -> Verdict {
        let failure = match &self.state {
            State::Decided(verdict, _) => return verdict.clone(),
            State::Answering(answer) | State::Answered(answer, _) => {
                return Verdict::Answer(answer.json.clone());
            }
            State::MayHaveFailed(failure) | State::Failed(failure, _) => failure.clone(),
            State::InParts(_) => Failure::incomplete(
                "its events have different answers; send parts of the text as delta",
            ),
            State::Working => Failure::incomplete("the stream broke off before its last event"),
        };
        failure.into_verdict(self.is_unknown_form())
    }

    fn read_text(&mut self, delta: &str) {
        if delta.is_empty() {
            return;
        }
        if !matches!(self.state, State::Answered(..)) {
            self.state = State::Working;
        }
        self.text_bytes = self.text_bytes.saturating_add(delta.len());
        if !self.discards_answer && self.text_bytes <= MAX_TEXT_BYTES {
            self.text.push_str(delta);
        }
    }

    fn read_ending(&mut self, event: RunEvent<'_>, data: &[u8]) {
        self.form.has_known_output |= event.has_output && !event.is_foreign;
        self.form.has_foreign_event |= event.is_foreign;
        self.form.is_last_event_foreign = event.is_foreign;
        match event.ending {
            Some(Ending::Answer(text)) => self.read_answer(&text, data),
            Some(Ending::Error) => {
                self.state = State::Failed(Failure::reported(data), close_deadline());
            }
            Some(Ending::ErrorOrProgress) if !self.has_answer_or_error() => {
                self.state = State::MayHaveFailed(Failure::reported(data));
            }
            Some(Ending::ErrorOrProgress) | None => {}
        }
    }

    fn has_answer_or_error(&self) -> bool {
        match &self.state {
            State::Working | State::MayHaveFailed(_) => false,
            State::Answering(answer) => answer.text_bytes > 0 || self.form.is_lines,
            State::Answered(..) | State::Failed(..) | State::InParts(_) | State::Decided(..) => {
                true
            }
        }
    }

    fn read_answer(&mut self, text: &str, data: &[u8]) {
        let answer = self.answer(text, data);
        self.state = match &self.state {
            State::Working if text.is_empty() => State::Answering(answer),
            State::Answering(earlier) if text.is_empty() && earlier.text_bytes == 0 => {
                State::Answering(answer)
            }
            // Some servers write an empty answer into each event.
            _ if text.is_empty() => return,
            _ if self.form.is_lines => State::Answering(answer),
            State::Answering(earlier) | State::Answered(earlier, _) if earlier.text_bytes > 0 => {
                let beginning = text.as_bytes().get(..earlier.text_bytes);
                if beginning.map(hash) == Some(earlier.text_hash) {
                    State::Answering(answer)
                } else {
                    State::InParts(close_deadline())
                }
            }
            _ => State::Answered(answer, close_deadline()),
        };
    }

    fn read_done(&mut self) {
        let verdict = if !matches!(self.state, State::Working) {
            self.verdict()
        } else if let Some(failure) = &self.model_failure {
            self.incomplete(&failure.to_string())
        } else if self.text_bytes == 0 {
            self.incomplete("the stream ended without an answer")
        } else if self.text_bytes > MAX_TEXT_BYTES {
            // The agent has not failed: a client of `/run` has got all of the text.
            Verdict::UnknownForm(Failure::incomplete("the answer is too long"))
        } else {
            Verdict::Answer(json!({ "answer": self.text }).to_string().into())
        };
        self.state = State::Decided(verdict, close_deadline());
    }

    fn incomplete(&self, reason: &str) -> Verdict {
        Failure::incomplete(reason).into_verdict(self.form.has_foreign_event)
    }

    fn answer(&self, text: &str, data: &[u8]) -> Answer {
        let json = if self.discards_answer {
            Bytes::new()
        } else {
            Bytes::copy_from_slice(data)
        };
        Answer {
            json,
            text_bytes: text.len(),
            text_hash: hash(text.as_bytes()),
        }
    }
}

impl Failure {
    /// A failure that the server has not reported itself.
    pub fn incomplete(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            json: None,
        }
    }

    fn reported(json: &[u8]) -> Self {
        Self {
            reason: error_reason(json),
            json: Some(Bytes::copy_from_slice(json)),
        }
    }

    fn into_verdict(self, is_unknown_form: bool) -> Verdict {
        if is_unknown_form {
            Verdict::UnknownForm(self)
        } else {
            Verdict::Failure(self)
        }
    }
}

fn close_deadline() -> Instant {
    Instant::now() + CLOSE_TIMEOUT
}

fn hash(text: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(text);
    hasher.finish()
}
