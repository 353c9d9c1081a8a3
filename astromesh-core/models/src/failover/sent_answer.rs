//! What a client has of an answer, and how the rest of another server is fitted to it.
//!
//! The client sees one answer: one id, one text, and the usage of an unbroken one.

mod end;
mod follow;
mod items;
mod limit;
mod messages;
mod responses;
mod unread;

pub(super) use follow::has_value;

use crate::ApiFormat;
use crate::formats::answer::events::Framing;
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::answer_outcome::{AnswerOutcome, Objection};
use astromesh_core::model_api::answer_reader::TextAnswer;
use astromesh_core::model_api::chat_completions::has_done;
use astromesh_core::model_api::row::{Completion, Stream};
use astromesh_core::streams::event_splitter::SplitEvents;
use astromesh_core::streams::failed_response::{self, RESPONSE_FAILED};
use end::End;
use hyper::StatusCode;
use hyper::body::Bytes;
use items::Items;
use memchr::memmem;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use unread::UnreadEvents;

/// A longer answer cannot go on.
const MAX_TEXT_BYTES: usize = 256 * 1_024;

/// A server that begins with so many characters of the answer has ignored that it exists.
const REPEATED_CHARS: usize = 40;

/// If the text is shorter, a repetition of it may be meant.
const MIN_REPEATED_CHARS: usize = 10;

/// An answer, as far as the client has it.
#[derive(Debug)]
pub(super) struct SentAnswer {
    api: ModelApi,
    framing: Framing,
    unread: UnreadEvents,
    /// What is said so far.
    pub(super) text: String,
    pub(super) thoughts: String,
    /// Events with text, which are about as many as tokens.
    pub(super) tokens: usize,
    /// How many of them are thoughts.
    pub(super) thought_tokens: usize,
    /// The token limit of the request. It is read at a failover.
    pub(super) limit: Option<usize>,
    /// Whether thoughts have begun that their service signs or stores. Joined with those of another run, they would not match their
    /// signature or their id in the next turn.
    has_signed_thoughts: bool,
    /// Whether the client has got `reasoning_details`. It joins them with those of the next run, whose signature would then not match.
    has_reasoning_details: bool,
    end: End,
    /// Whether a call of a tool has begun: half of one cannot be continued.
    pub(super) has_call: bool,
    /// Whether there is more than text and thoughts, such as a picture or a sound: the next server would begin it anew.
    pub(super) has_media: bool,
    /// The choices of which the client has the first event: the one with the role, or `message_start`.
    started: BTreeSet<u16>,
    /// The fields that name the answer, from its first server.
    identity: Map<String, Value>,
    seam: Option<Seam>,
    blocks: Blocks,
    items: Items,
}

/// The blocks of Messages that the client has.
#[derive(Debug, Default)]
struct Blocks {
    /// How many have begun.
    count: u64,
    /// The type of the last one, until it stops.
    open: Option<Value>,
}

/// The last place at which another server took over.
#[derive(Debug, Default)]
struct Seam {
    /// The tokens before it.
    before: usize,
    /// How many of them the next server has got in its prompt. Without a text, it begins the answer anew.
    in_prompt: usize,
    /// The first text of the rest, until it is certain that it does not repeat the answer.
    beginning: Option<String>,
    /// How much larger the indices of blocks or items are for the client. `None` until the rest has one.
    shift: Option<u64>,
    has_thoughts: bool,
    /// Whether the rest thinks anew after thoughts that can have a signature. A signature of its own would not match what the client has.
    rejects_signature: bool,
    /// Spaces at the end of the text before, which the rest may repeat.
    spaces: String,
    /// Events that the client gets when it is certain that they do not repeat the answer.
    held: String,
    /// If the answer has used its whole limit: the text that the next server has written beyond it.
    surplus: Option<String>,
}

/// What becomes of received data.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Passed {
    /// The client gets these events.
    Events(Bytes),
    /// The server reports a failure with these events. The client gets them if no other one continues.
    Failure(Bytes),
    /// The client gets the `events`, after which the server objects to the content with this `error`. After the end, any error
    /// may be such a verdict.
    Refusal { events: Bytes, error: Bytes },
    /// The server has aborted the answer after these events.
    Stopped(Bytes),
    /// The server has begun the answer anew.
    Repetition,
}

impl SentAnswer {
    pub(super) fn new(answer: TextAnswer) -> Self {
        let api = answer.api;
        Self {
            api,
            framing: Framing::new(api),
            unread: UnreadEvents::default(),
            text: String::new(),
            thoughts: String::new(),
            tokens: 0,
            thought_tokens: 0,
            limit: None,
            has_signed_thoughts: false,
            has_reasoning_details: false,
            end: End::new(answer),
            has_call: false,
            has_media: false,
            started: BTreeSet::new(),
            identity: Map::new(),
            seam: None,
            blocks: Blocks::default(),
            items: Items::default(),
        }
    }

    /// An answer of which the client has this text.
    pub(super) fn with_text(api: ModelApi, text: String) -> Self {
        Self {
            tokens: text.split_inclusive(' ').count(),
            text,
            started: BTreeSet::from([0]),
            ..Self::new(TextAnswer::of(api))
        }
    }

    /// Another server continues the answer from here on. If `is_trimmed`, it has not seen the spaces at the end. It may have counted the
    /// `tokens` of the text so far.
    pub(super) fn begin_rest(&mut self, is_trimmed: bool, tokens: Option<usize>) {
        self.framing = Framing::new(self.api);
        let events = self.tokens;
        let has_text = !self.text.is_empty();
        if let Some(tokens) = tokens.filter(|_| has_text) {
            self.tokens = tokens.saturating_add(self.thought_tokens);
        }
        // With more events than its limit, the server ignores that field.
        let is_at_limit = has_text
            && self
                .limit
                .is_some_and(|limit| (events..=self.tokens).contains(&limit));
        let can_repeat = self.text.chars().nth(MIN_REPEATED_CHARS).is_some();
        let spaces = match is_trimmed {
            true => &self.text[self.text.trim_end().len()..],
            false => "",
        };
        let spaces = spaces.to_owned();
        let held = self.take_held();
        self.items.begin_rest();
        self.seam = Some(Seam {
            spaces,
            held,
            before: self.tokens,
            rejects_signature: (self.has_signed_thoughts || self.has_reasoning_details)
                && !self.thoughts.is_empty()
                && !has_text,
            in_prompt: if self.text.is_empty() { 0 } else { self.tokens },
            beginning: can_repeat.then(String::new),
            surplus: is_at_limit.then(String::new),
            ..Seam::default()
        });
    }

    /// Whether the client has nothing that a new run would contradict.
    pub(super) fn can_restart(&self) -> bool {
        self.text.is_empty()
            && !self.has_call
            && !self.has_media
            && !self.has_signed_thoughts
            && !self.end.has_begun()
            && !self.is_too_long()
    }

    /// Whether the client has the reason of the end of each choice, after these further `events`.
    pub(super) fn is_finished_with(&mut self, events: &[u8]) -> bool {
        self.read();
        let mut end = self.end.clone();
        for event in self.framing.read(events) {
            end.follow(&event);
        }
        end.is_reached() && !self.framing.is_inside_event()
    }

    /// Whether llama.cpp has ended only some of its choices. The reader of its stream expects one for each prompt.
    pub(super) fn lacks_choice(&mut self) -> bool {
        self.api.completion() == Some(Completion::StopFlag)
            && !self.is_finished_with(&[])
            && self.end.has_begun()
            && !self.has_media
    }

    /// The events that the client still needs of a finished answer.
    pub(super) fn last_events(&mut self) -> Bytes {
        self.read();
        (self.take_held() + &self.end.missing_event()).into()
    }

    /// Whether the answer is too long to be continued.
    pub(super) fn is_too_long(&self) -> bool {
        self.text.len() + self.thoughts.len() > MAX_TEXT_BYTES
    }

    /// Takes data of the server, and returns what the client gets. `outcome` is what the reader says with this data.
    pub(super) fn take(&mut self, data: Bytes, outcome: &AnswerOutcome) -> Passed {
        let SplitEvents { long, mut whole } = self.framing.take(data);
        let mut stop = None;
        if outcome.is_failure() {
            stop = self.framing.start_of_failure(&whole);
        }
        let mut last_error = None;
        if let Some(stop) = stop {
            if outcome.reported_error().is_some() {
                if outcome.objection() != Some(Objection::Content)
                    && !self.is_finished_with(&whole[..stop])
                {
                    return Passed::Failure(SplitEvents { long, whole }.joined());
                }
                last_error = Some(whole.slice(stop..));
            }
            whole.truncate(stop);
        }
        // No text is as long as that.
        self.has_media |= !long.is_empty();
        if self.seam.is_some() {
            match self.rank(&whole, *outcome == AnswerOutcome::Complete) {
                Passed::Events(fitted) => whole = fitted,
                other => return other,
            }
        } else if !whole.trim_ascii().is_empty() {
            self.unread.push(whole.clone());
            while self.unread.is_over_limit() && self.read_oldest() {}
        }
        let events = SplitEvents { long, whole }.joined();
        match last_error {
            Some(error) => Passed::Refusal { events, error },
            None if stop.is_some() => Passed::Stopped(events),
            None => Passed::Events(events),
        }
    }

    /// The events that the client has not got yet.
    pub(super) fn take_held(&mut self) -> String {
        let seam = self.seam.as_mut();
        seam.map_or_else(String::new, |seam| std::mem::take(&mut seam.held))
    }

    /// At the end of a stream: its last event, if the server has left out the line break behind it. Pass it to [`Self::take`].
    pub(super) fn end_of_last_event(&mut self) -> Option<Bytes> {
        self.framing.last_event()
    }

    /// The events that tell the client why the answer ends early.
    pub(super) fn error_event(&self, message: &str) -> Bytes {
        let format = ApiFormat::of(self.api);
        let body = format.body(StatusCode::BAD_GATEWAY, None, None, message);
        let events = match self.api.row().stream {
            Stream::Responses => self.failed_response(&body["error"], self.items.next_number()),
            _ => self.framing.write(&body),
        };
        format!("{}{events}", self.framing.end_of_half_event()).into()
    }

    /// The `events` with which the server has reported this `error`, and the last event of the API if they lack it.
    pub(super) fn end_of_failure(&self, events: Bytes, error: &Value) -> Bytes {
        if self.api.row().stream != Stream::Responses
            || self
                .framing
                .read(&events)
                .iter()
                .any(|event| event["type"] == RESPONSE_FAILED)
        {
            return events;
        }
        let before = &events[..self
            .framing
            .start_of_failure(&events)
            .unwrap_or(events.len())];
        let last = self.framing.read(before).pop();
        let number = last.and_then(|event| event["sequence_number"].as_u64()?.checked_add(1));
        let end = self.failed_response(
            error,
            self.items.next_number().max(number.unwrap_or_default()),
        );
        [before, end.as_bytes()].concat().into()
    }

    fn failed_response(&self, error: &Value, number: u64) -> String {
        let first = failed_response::error_event(error, number);
        let last = failed_response::failed_event(error, number.saturating_add(1), &self.identity);
        self.framing.write(&first) + &self.framing.write(&last)
    }

    /// Reads the events that have passed.
    pub(super) fn read(&mut self) {
        while self.read_oldest() {}
    }

    /// Reads the oldest ones of them. Returns whether there were any.
    fn read_oldest(&mut self) -> bool {
        let Some(events) = self.unread.pop() else {
            return false;
        };
        self.end.has_last_event |= has_done(&events);
        for mut event in self.framing.read(&events) {
            self.follow(&mut event);
        }
        true
    }

    /// Makes events of the rest a part of the answer.
    fn rank(&mut self, events: &[u8], is_complete: bool) -> Passed {
        let mut fitted = String::new();
        for mut event in self.framing.read(events) {
            let has_text = !self.text.is_empty();
            let thoughts = self.thoughts.len();
            if let Some(stop) = self.end_of_open_block(&event) {
                fitted += &self.framing.write(&stop);
            }
            for mut done in self.end_of_open_text(&event) {
                if self.follow(&mut done) {
                    fitted += &self.framing.write(&done);
                }
            }
            if self.follow(&mut event) {
                if self
                    .seam
                    .as_ref()
                    .is_some_and(|seam| seam.rejects_signature)
                    && has_signature(&event)
                {
                    return Passed::Repetition;
                }
                self.end_at_limit(&mut event);
                fitted += &self.framing.write(&event);
            }
            let is_thinking_anew = has_text && self.thoughts.len() > thoughts;
            if is_thinking_anew || self.is_repetition() {
                self.take_held();
                return Passed::Repetition;
            }
        }
        if matches!(self.api, ModelApi::ChatCompletions | ModelApi::Completions) && has_done(events)
        {
            fitted += &self.end.missing_event();
            self.end.has_last_event = true;
        }
        if let Some(seam) = &mut self.seam {
            seam.held += &fitted;
            fitted = match seam.beginning.is_none() || is_complete {
                true => std::mem::take(&mut seam.held),
                false => String::new(),
            };
        }
        Passed::Events(fitted.into())
    }

    /// Whether the rest has begun with the beginning of the answer.
    fn is_repetition(&mut self) -> bool {
        let Some(seam) = &mut self.seam else {
            return false;
        };
        let Some(beginning) = &seam.beginning else {
            return false;
        };
        if !self.text.starts_with(beginning.as_str()) {
            seam.beginning = None;
            return false;
        }
        let length = self.text.chars().count().min(REPEATED_CHARS);
        beginning.chars().count() >= length
    }

    /// Adds text of the model. If the rest begins with spaces that the client has, they are removed.
    fn add(&mut self, value: Option<&mut Value>) {
        let Some(value) = value else {
            return;
        };
        if let Value::String(text) = value {
            self.hold_surplus(text);
        }
        let Some(mut text) = value.as_str().filter(|text| !text.is_empty()) else {
            return;
        };
        self.tokens += 1;
        if let Some(seam) = &mut self.seam {
            let spaces = std::mem::take(&mut seam.spaces);
            if let Some(rest) = text.strip_prefix(&spaces) {
                text = rest;
            } else if let Some(rest) = spaces.strip_prefix(text) {
                (text, seam.spaces) = ("", rest.to_owned());
            }
            if let Some(beginning) = &mut seam.beginning {
                beginning.push_str(text);
            }
        }
        if self.seam.is_some() || !self.is_too_long() {
            self.text += text;
        }
        if self.seam.is_some() {
            *value = text.into();
        }
    }

    /// Adds thoughts. Another server thinks anew, which begins with an empty line.
    fn think(&mut self, value: Option<&mut Value>) {
        let Some(value) = value else {
            return;
        };
        let Some(text) = value.as_str().filter(|text| !text.is_empty()) else {
            return;
        };
        self.tokens += 1;
        self.thought_tokens += 1;
        let seam = self.seam.as_mut();
        let is_first = seam.is_some_and(|seam| !std::mem::replace(&mut seam.has_thoughts, true));
        let is_anew = is_first && !self.thoughts.is_empty();
        let separator = if is_anew { "\n\n" } else { "" };
        if !self.is_too_long() {
            self.thoughts.extend([separator, text]);
        }
        if is_anew {
            *value = format!("{separator}{text}").into();
        }
    }

    /// Says in the next events who continues the answer.
    pub(super) fn mark(events: &Bytes, node: &str) -> Bytes {
        let mark = json!({ "continued_by": node });
        let Some(start) = memmem::find(events, b"{") else {
            return events.clone();
        };
        let (before, after) = events.split_at(start + 1);
        let mark = format!("\"astromesh\":{mark},");
        [before, mark.as_bytes(), after].concat().into()
    }
}

/// Whether an event of Chat Completions, Messages or Responses has the signature of thoughts, or their encrypted form.
fn has_signature(event: &Value) -> bool {
    let details = event["choices"][0]["delta"]["reasoning_details"].as_array();
    let mut details = details.into_iter().flatten();
    details.any(follow::is_signed_detail)
        || has_value(&event["delta"]["signature"])
        || has_value(&event["item"]["encrypted_content"])
}

#[cfg(test)]
mod tests {
    use super::*;
    use astromesh_core::model_api::answer_reader::AnswerReader;

    fn pass(sent: &mut SentAnswer, data: Bytes) -> Passed {
        let mut reader = AnswerReader::of_stream(TextAnswer::of(sent.api));
        reader.read(&data);
        sent.take(data, reader.outcome())
    }

    pub(super) fn take(sent: &mut SentAnswer, events: &[Value]) -> Vec<Value> {
        let framing = Framing::new(sent.api);
        let text: String = events.iter().map(|event| framing.write(event)).collect();
        match pass(sent, text.into()) {
            Passed::Events(events) => framing.read(&events),
            other => panic!("{other:?}"),
        }
    }

    /// The events of the rest as a client gets them, after it has got `beginning`.
    pub(super) fn rest(
        api: ModelApi,
        beginning: &[Value],
        is_trimmed: bool,
        rest: &[Value],
    ) -> Vec<Value> {
        let mut sent = SentAnswer::new(TextAnswer::of(api));
        assert_eq!(take(&mut sent, beginning), beginning, "they pass unchanged");
        sent.read();
        sent.begin_rest(is_trimmed, None);
        take(&mut sent, rest)
    }

    #[test]
    fn an_open_block_of_messages_goes_on() {
        let start = |id| json!({"type": "message_start", "message": {"id": id, "usage": {"input_tokens": 9}}});
        let block = json!({"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}});
        let text = |index, text| json!({"type": "content_block_delta", "index": index, "delta": {"type": "text_delta", "text": text}});
        let thought = json!({"type": "content_block_start", "index": 0, "content_block": {"type": "thinking"}});
        let stop = |index| json!({"type": "content_block_stop", "index": index});
        let usage = |tokens| json!({"type": "message_delta", "usage": {"output_tokens": tokens}});
        let end = json!({"type": "message_stop"});
        let mut second = block.clone();
        second["index"] = 1.into();
        let beginning = [start("a"), thought, stop(0), second, text(1, "One ")];
        let found = rest(
            ModelApi::Messages,
            &beginning,
            false,
            &[
                start("b"),
                block,
                text(0, "two"),
                stop(0),
                usage(1),
                end.clone(),
            ],
        );
        assert_eq!(found, [text(1, "two"), stop(1), usage(2), end]);
    }

    #[test]
    fn responses_repeat_the_whole_text_at_the_end() {
        let event = |kind: &str, item: &str, more: Value| {
            let mut event = json!({"type": kind, "item_id": item, "output_index": 0, "content_index": 0, "sequence_number": 0});
            let more = more.as_object().cloned().expect("an object");
            event.as_object_mut().expect("an object").extend(more);
            event
        };
        let delta =
            |item, text| event("response.output_text.delta", item, json!({ "delta": text }));
        let created = |id: &str| json!({"type": "response.created", "response": {"id": id}});
        let output = |item: &str, text: &str| json!([{"type": "message", "id": item, "content": [{"type": "output_text", "text": text}]}]);
        let found = rest(
            ModelApi::Responses,
            &[created("a"), delta("i", "One ")],
            false,
            &[
                created("b"),
                delta("j", "two"),
                event("response.output_text.done", "j", json!({"text": "two"})),
                json!({"type": "response.completed", "response": {"id": "b", "output": output("j", "two")}}),
            ],
        );
        assert_eq!(
            (&found[0]["delta"], &found[0]["item_id"]),
            (&json!("two"), &json!("i"))
        );
        assert_eq!(found[1]["text"], "One two");
        assert_eq!(found[2]["response"]["id"], "a");
        assert_eq!(found[2]["response"]["output"], output("i", "One two"));
        let numbers = found.iter().map(|event| &event["sequence_number"]);
        assert!(numbers.eq([1, 2, 3].iter()), "{found:?}");
    }

    #[test]
    fn the_rest_of_a_generated_text_comes_from_a_chat() {
        let beginning = json!({"model": "m", "response": "One ", "done": false});
        let last = json!({"model": "m", "message": {"content": "two"}, "done": true, "prompt_eval_count": 9, "eval_count": 1});
        let found = rest(ModelApi::OllamaGenerate, &[beginning], false, &[last]);
        let expected = json!({"model": "m", "response": "two", "done": true, "prompt_eval_count": 8, "eval_count": 2});
        assert_eq!(found, [expected]);
    }

    #[test]
    fn thoughts_of_a_generated_text_are_parted_as_in_a_chat() {
        let thought = |text| json!({"response": "", "thinking": text, "done": false});
        let end = |prompt, answer| json!({"response": "One", "done": true, "prompt_eval_count": prompt, "eval_count": answer});
        let events = [thought("So"), end(9, 2)];
        let found = rest(ModelApi::OllamaGenerate, &[thought("Hm")], false, &events);
        assert_eq!(found, [thought("\n\nSo"), end(9, 3)]);
    }

    #[test]
    fn calls_of_tools_in_a_generated_text_are_kept() {
        let calls = json!([{"function": {"name": "f"}}]);
        let last = json!({"message": {"content": "", "tool_calls": calls}, "done": true});
        let beginning = json!({"response": "One ", "done": false});
        let found = rest(ModelApi::OllamaGenerate, &[beginning], false, &[last]);
        let expected = json!({"response": "", "tool_calls": calls, "done": true});
        assert_eq!(found, [expected]);
    }

    #[test]
    fn thoughts_under_two_names_stay_equal_and_count_once() {
        let thought =
            |text| json!({"choices": [{"delta": {"reasoning": text, "reasoning_content": text}}]});
        let end = |answer: u64| {
            let usage = json!({"prompt_tokens": 9, "completion_tokens": answer, "total_tokens": 9 + answer});
            json!({"choices": [{"delta": {}, "finish_reason": "stop"}], "usage": usage})
        };
        let events = [thought("So"), end(1)];
        let found = rest(ModelApi::ChatCompletions, &[thought("Hm")], false, &events);
        assert_eq!(found, [thought("\n\nSo"), end(2)]);
    }

    #[test]
    fn a_client_without_any_event_gets_the_start_of_the_next_server() {
        let chat = json!({"choices": [{"delta": {"role": "assistant"}}]});
        let stop = json!({"choices": [{"delta": {}, "finish_reason": "stop"}]});
        let message = json!({"type": "message_start"});
        for (api, events) in [
            (ModelApi::ChatCompletions, [chat, stop]),
            (
                ModelApi::Messages,
                [message, json!({"type": "message_stop"})],
            ),
        ] {
            assert_eq!(rest(api, &[], false, &events), events);
        }
    }

    #[test]
    fn each_api_has_its_own_event_for_an_error() {
        for (api, start) in [
            (ModelApi::ChatCompletions, "data: {\"error\":{"),
            (ModelApi::Completions, "data: {\"error\":{"),
            (ModelApi::Messages, "event: error\ndata: {"),
            (ModelApi::Responses, "event: error\ndata: {"),
            (ModelApi::OllamaChat, "{\"error\":\"it is gone\"}\n"),
            (ModelApi::OllamaGenerate, "{\"error\":\"it is gone\"}\n"),
        ] {
            let mut sent = SentAnswer::new(TextAnswer::of(api));
            let event = sent.error_event("it is gone");
            let text = String::from_utf8_lossy(&event);
            assert!(text.starts_with(start), "{api:?}: {text}");
            let read = &sent.framing.read(&event)[0];
            let messages = [&read["error"], &read["error"]["message"]];
            assert!(messages.contains(&&json!("it is gone")), "{api:?}: {text}");
            // Another node in front of this one recognises it.
            assert!(
                matches!(pass(&mut sent, event), Passed::Failure(_)),
                "{api:?}"
            );
        }
    }

    #[test]
    fn a_long_event_passes_unread() {
        let mut sent = SentAnswer::new(TextAnswer::of(ModelApi::Responses));
        let picture = "iVBORw0KGgoA".repeat(200_000);
        let event = format!("event: response.completed\ndata: {{\"a\":\"{picture}\"}}\n\n");
        let (first, last) = event.split_at(event.len() / 2);
        for part in [first, last] {
            let part = Bytes::copy_from_slice(part.as_bytes());
            assert_eq!(pass(&mut sent, part.clone()), Passed::Events(part));
        }
        assert!(sent.has_media);
        pass(&mut sent, Bytes::copy_from_slice(first.as_bytes()));
        let error = sent.error_event("it is gone");
        assert!(error.starts_with(b"\n\nevent: error\n"), "{error:?}");
    }

    #[test]
    fn strange_events_of_the_next_server_do_no_harm() {
        let most = u64::MAX;
        let block =
            json!({"type": "content_block_start", "index": 0, "content_block": {"type": "text"}});
        let text = json!({"type": "response.output_text.delta", "delta": "One ", "item_id": "i", "sequence_number": most});
        let strange = [
            json!(5),
            json!(["a"]),
            json!({"type": "content_block_delta", "index": most, "delta": 5}),
            json!({"type": "message_delta", "usage": {"output_tokens": most}}),
            json!({"type": "response.completed", "response": {"output": [{"type": "message", "content": ["a"]}]}}),
            json!({"choices": [5], "usage": {"completion_tokens": most}}),
        ];
        for (api, beginning) in [
            (
                ModelApi::ChatCompletions,
                vec![json!({"choices": [{"delta": {"content": "One "}}]})],
            ),
            (ModelApi::Messages, vec![block.clone(), block.clone()]),
            (ModelApi::Responses, vec![text]),
        ] {
            let mut sent = SentAnswer::new(TextAnswer::of(api));
            take(&mut sent, &beginning);
            sent.read();
            sent.begin_rest(false, None);
            take(&mut sent, std::slice::from_ref(&block));
            for event in &strange {
                take(&mut sent, std::slice::from_ref(event));
            }
        }
    }

    #[test]
    fn spaces_that_a_server_has_not_seen_come_once() {
        let text = |text| json!({"id": "a", "choices": [{"text": text, "finish_reason": null}]});
        let end = json!({"id": "a", "choices": [{"text": "", "finish_reason": "stop"}]});
        for (is_trimmed, parts, expected) in [
            (true, ["\n", "\nTwo"], "Two"),
            (true, ["\n\n ", "Two"], " Two"),
            (true, ["Two", ""], "Two"),
            (false, ["\n", "\nTwo"], "\n\nTwo"),
        ] {
            let events = [text(parts[0]), text(parts[1]), end.clone()];
            let found = rest(
                ModelApi::Completions,
                &[text("One:\n\n")],
                is_trimmed,
                &events,
            );
            let found = found
                .iter()
                .filter_map(|event| event["choices"][0]["text"].as_str());
            assert_eq!(found.collect::<String>(), expected, "{parts:?}");
        }
    }

    #[test]
    fn an_answer_of_a_server_that_is_stopped_is_not_complete() {
        let text = "data: {\"choices\":[{\"delta\":{\"content\":\"\\\"abort\\\" it\"},\"finish_reason\":null}]}\n\n";
        let stop =
            "data: {\"choices\":[{\"delta\":{},\"finish_reason\":\"abort\"}]}\n\ndata: [DONE]\n\n";
        let mut sent = SentAnswer::new(TextAnswer::of(ModelApi::ChatCompletions));
        assert_eq!(pass(&mut sent, text.into()), Passed::Events(text.into()));
        let both = format!("{text}{stop}").into();
        assert_eq!(pass(&mut sent, both), Passed::Stopped(text.into()));
    }

    #[test]
    fn a_repetition_does_not_reach_the_client() {
        let event =
            |text: &str| json!({"choices": [{"delta": {"content": text}, "finish_reason": null}]});
        let (begun, more) = (
            "The story of a fox and a lighthouse ",
            "is an old one, and ",
        );
        let mut sent = SentAnswer::new(TextAnswer::of(ModelApi::ChatCompletions));
        take(&mut sent, &[event(begun), event(more)]);
        sent.read();
        sent.begin_rest(false, None);
        assert!(take(&mut sent, &[event("The ")]).is_empty());
        let repeated = format!("data: {}\n\n", event(&(begun[4..].to_owned() + more)));
        assert_eq!(pass(&mut sent, repeated.into()), Passed::Repetition);
        assert!(sent.take_held().is_empty());
        // The same word may follow by chance.
        sent.begin_rest(false, Some(30));
        assert!(take(&mut sent, &[event("The ")]).is_empty());
        let events = take(&mut sent, &[event("end.")]);
        assert_eq!((events.len(), sent.tokens), (2, 32));
    }
}
