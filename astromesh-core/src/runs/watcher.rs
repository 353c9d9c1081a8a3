//! Has a run judged while its body passes, without holding the answer.

use super::body::{BodyFormat, START_BYTES, lines};
use super::delta::Delta;
use super::judge::{RunJudge, Verdict};
use crate::http::response::is_json;
use crate::http::{BoxError, chain};
use crate::model_api::answer_outcome::AnswerOutcome;
use crate::streams::event_splitter::{Delimiter, EventSplitter, SplitEvents};
use crate::streams::sse::Parser;
use hyper::body::{Bytes, Frame};
use hyper::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderMap};
use memchr::memmem;
use std::mem::take;
use tokio::time::Instant;

/// Reads the body of a successful response to a run.
#[derive(Debug)]
pub struct RunWatcher {
    stage: Stage,
    judge: RunJudge,
}

#[derive(Debug)]
enum Stage {
    /// The format is not known yet: the type of the body, and its first bytes.
    Starting(HeaderMap, Vec<u8>),
    Reading(Delimiter, EventSplitter),
    /// The body has ended, or is not judged.
    Ended(Option<AnswerOutcome>),
}

impl RunWatcher {
    /// Returns `None` for a compressed body, and for JSON, which the node of the agent has checked before it chose the status.
    pub fn new(headers: &HeaderMap) -> Option<Self> {
        let encoding = headers.get(CONTENT_ENCODING);
        if is_json(headers) || encoding.is_some_and(|name| name != "identity") {
            return None;
        }
        let kind = headers
            .get(CONTENT_TYPE)
            .map(|kind| (CONTENT_TYPE, kind.clone()));
        Some(Self {
            stage: Stage::Starting(HeaderMap::from_iter(kind), Vec::new()),
            judge: RunJudge::without_answer(),
        })
    }

    /// Reads the next part of the body.
    pub fn read(&mut self, part: &Bytes) {
        match &mut self.stage {
            Stage::Starting(_, start) => {
                start.extend_from_slice(if start.is_empty() {
                    part.trim_ascii_start()
                } else {
                    part
                });
                if start.len() >= START_BYTES {
                    self.choose_format();
                }
            }
            Stage::Reading(delimiter, splitter) => {
                let SplitEvents { long, whole } = splitter.take(part.clone());
                if !long.is_empty() {
                    self.judge
                        .skip_event(memmem::find(&long, b"\"answer\"").is_some());
                }
                match delimiter {
                    Delimiter::Newline => lines(&whole).for_each(|line| self.judge.read_line(line)),
                    Delimiter::EmptyLine => self.read_events(&whole),
                }
            }
            Stage::Ended(_) => {}
        }
    }

    /// The [deadline](RunJudge::deadline) of a stream in a known form.
    pub fn deadline(&self) -> Option<Instant> {
        let is_inside_event =
            matches!(&self.stage, Stage::Reading(_, splitter) if splitter.is_inside_event());
        if is_inside_event || self.judge.is_unknown_form() {
            return None;
        }
        self.judge.deadline()
    }

    /// Reads what a body has returned. `is_last` is its `is_end_stream`.
    pub(crate) fn read_frame(
        &mut self,
        frame: Option<&Result<Frame<Bytes>, BoxError>>,
        is_last: bool,
    ) {
        match frame {
            Some(Ok(frame)) => {
                if let Some(part) = frame.data_ref() {
                    self.read(part);
                }
            }
            Some(Err(error)) => {
                self.stage = Stage::Ended(match self.outcome() {
                    Some(AnswerOutcome::Abandoned) => Some(AnswerOutcome::CutOff(chain(&**error))),
                    outcome => outcome,
                });
            }
            None => {}
        }
        if is_last || frame.is_none() {
            self.choose_format();
            if matches!(self.stage, Stage::Reading(..)) {
                // The last event may lack its line breaks.
                self.read(&Bytes::from_static(b"\n\n"));
                self.stage = Stage::Ended(self.final_outcome());
            }
        }
    }

    /// The outcome if nobody reads on. `None` for an unknown form, and for an end without an answer or an error.
    pub(crate) fn outcome(&self) -> Option<AnswerOutcome> {
        match &self.stage {
            Stage::Ended(outcome) => outcome.clone(),
            _ if self.judge.is_unknown_form() => None,
            _ if self.deadline().is_some() => self.final_outcome(),
            _ => Some(AnswerOutcome::Abandoned),
        }
    }

    fn final_outcome(&self) -> Option<AnswerOutcome> {
        match self.judge.verdict() {
            Verdict::Answer(_) => Some(AnswerOutcome::Complete),
            Verdict::Failure(failure) if failure.json.is_some() => {
                Some(AnswerOutcome::Failed(failure.reason.into()))
            }
            // The client of `/run` may need no last event.
            Verdict::Failure(_) | Verdict::UnknownForm(_) => None,
        }
    }

    fn choose_format(&mut self) {
        let Stage::Starting(headers, start) = &mut self.stage else {
            return;
        };
        let start = Bytes::from(take(start));
        let reading = |delimiter| Stage::Reading(delimiter, EventSplitter::new(delimiter));
        self.stage = match BodyFormat::of(headers, &start) {
            BodyFormat::Events => reading(Delimiter::EmptyLine),
            BodyFormat::Json => reading(Delimiter::Newline),
            BodyFormat::Text | BodyFormat::Other => Stage::Ended(None),
        };
        self.read(&start);
    }

    fn read_events(&mut self, whole: &[u8]) {
        for event in Delimiter::EmptyLine.split(whole) {
            // Each node on the way watches a run twice, for its client and for its attempt.
            match Delta::of_event(event) {
                Some(Delta { delta }) => self.judge.read_delta(&delta),
                None => self.read_any_event(event),
            }
        }
    }

    fn read_any_event(&mut self, event: &[u8]) {
        let Ok(events) = Parser::default().take(event) else {
            return self.judge.skip_event(false);
        };
        for event in events {
            self.judge.read_event(event.data.as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use maia::Rng;

    #[tokio::test(start_paused = true)]
    async fn text_is_judged_as_if_its_event_were_parsed_whole() {
        const EVENTS: [&str; 16] = [
            r#"{"delta":"a"}"#,
            r#"{"delta":""}"#,
            r#"{"delta": "é\n\"\ud83d\ude00"}"#,
            r#"{"delta":"\ud83d"}"#,
            r#"{"delta":"a","type":"own"}"#,
            r#"{"delta":"a","delta":1}"#,
            "{\"delta\":\n\"a\"}",
            r#"["a"]"#,
            r#"{"answer":"a"}"#,
            r#"{"answer":"b"}"#,
            r#"{"answer":""}"#,
            r#"{"error":"no"}"#,
            r#"{"detail":"busy","n":1}"#,
            r#"{"choices":[{"finish_reason":"abort"}]}"#,
            r#"{"step":{}}"#,
            "[DONE]",
        ];
        let watcher = || RunWatcher::new(&HeaderMap::new()).expect("it is no JSON");
        for seed in 0..2_000 {
            let (mut rng, mut quick, mut plain) = (Rng::from_seed(seed), watcher(), watcher());
            for _ in 0..6 {
                let event = format!("data: {}\n\n", EVENTS[rng.below(EVENTS.len())]);
                quick.read_events(event.as_bytes());
                plain.read_any_event(event.as_bytes());
                assert_eq!(format!("{quick:?}"), format!("{plain:?}"), "seed {seed}");
            }
        }
    }
}
