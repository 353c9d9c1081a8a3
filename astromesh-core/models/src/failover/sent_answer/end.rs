//! How much of the end of an answer the client has. After the reason of the end, a cut takes nothing from the text, and another
//! server could only add a second end.

use crate::formats::answer::events::Framing;
use astromesh_core::model_api::answer_reader::TextAnswer;
use astromesh_core::model_api::chat_completions::{DONE, has_finish_reason};
use astromesh_core::model_api::responses::is_end_of_response;
use astromesh_core::model_api::row::Completion;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The ends that the client has.
#[derive(Clone, Debug)]
pub(super) struct End {
    answer: TextAnswer,
    ended_choices: BTreeSet<u16>,
    /// Whether the client has `[DONE]` or `message_stop`.
    pub(super) has_last_event: bool,
}

impl End {
    pub(super) fn new(answer: TextAnswer) -> Self {
        Self {
            answer,
            ended_choices: BTreeSet::new(),
            has_last_event: false,
        }
    }

    /// The client gets this event.
    pub(super) fn follow(&mut self, event: &Value) {
        let is_end = match self.answer.api.completion() {
            Some(Completion::FinishReason) => {
                let choices = event["choices"].as_array().into_iter().flatten();
                for choice in choices.filter(|choice| has_finish_reason(choice)) {
                    let index = choice["index"].as_u64().unwrap_or_default();
                    self.ended_choices.extend(u16::try_from(index));
                }
                return;
            }
            Some(Completion::StopReason) => {
                self.has_last_event |= event["type"] == "message_stop";
                event["delta"]["stop_reason"].is_string()
            }
            Some(Completion::ResponseEvent) => is_end_of_response(event),
            Some(Completion::DoneFlag) => event["done"] == true,
            Some(Completion::StopFlag) => {
                // Only the stream shows whether this release of llama.cpp follows `n`.
                let index = event["index"].as_u64().unwrap_or_default();
                self.answer.choices = self.answer.choices.max(index.saturating_add(1));
                event.is_object() && event["stop"] != false
            }
            None => false,
        };
        if is_end {
            self.ended_choices
                .extend(u16::try_from(self.ended_choices.len()));
        }
    }

    /// Whether any choice has ended.
    pub(super) fn has_begun(&self) -> bool {
        !self.ended_choices.is_empty()
    }

    /// Whether each choice has ended.
    pub(super) fn is_reached(&self) -> bool {
        self.has_last_event || self.ended_choices.len() as u64 >= self.answer.choices.max(1)
    }

    /// The event that closes the stream, if the API has one and the client lacks it.
    pub(super) fn missing_event(&self) -> String {
        match self.answer.api.completion() {
            _ if self.has_last_event => String::new(),
            Some(Completion::FinishReason) => DONE.to_owned(),
            Some(Completion::StopReason) => {
                Framing::new(self.answer.api).write(&json!({"type": "message_stop"}))
            }
            _ => String::new(),
        }
    }
}
