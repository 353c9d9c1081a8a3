//! The items of an answer of OpenAI's Responses, as far as the client has them.

use astromesh_core::model_api::responses::Subject;
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// The fields that say to which item and part an event belongs.
const PLACE: [&str; 3] = ["item_id", "output_index", "content_index"];

/// The events that begin or end something. A client gets each one once for its subject.
const MILESTONES: [&str; 11] = [
    "response.created",
    "response.in_progress",
    "response.output_item.added",
    "response.output_item.done",
    "response.content_part.added",
    "response.content_part.done",
    "response.output_text.done",
    "response.reasoning_text.done",
    "response.reasoning_summary_part.added",
    "response.reasoning_summary_part.done",
    "response.reasoning_summary_text.done",
];

/// The items that the client has.
#[derive(Debug, Default)]
pub(super) struct Items {
    /// How many have begun.
    count: u64,
    /// The [`PLACE`] of the message and of the reasoning.
    pub(super) text: Map<String, Value>,
    pub(super) thoughts: Map<String, Value>,
    /// The reasoning, if it is done.
    pub(super) reasoning: Option<Value>,
    milestones: BTreeSet<(Subject, &'static str)>,
    /// The milestones that earlier servers have sent.
    earlier: BTreeSet<(Subject, &'static str)>,
    /// Whether the present server has sent an event of the message.
    pub(super) has_own_text: bool,
    /// Whether the server stores the response for later turns.
    pub(super) is_stored: bool,
    /// The number of the last event.
    pub(super) number: Option<u64>,
}

impl Items {
    /// Another server continues the answer.
    pub(super) fn begin_rest(&mut self) {
        self.earlier.clone_from(&self.milestones);
        self.has_own_text = false;
    }

    /// The `sequence_number` of the next event.
    pub(super) fn next_number(&self) -> u64 {
        self.number.map_or(0, |number| number.saturating_add(1))
    }

    /// Whether an earlier server has sent this event, or has finished the reasoning that it belongs to.
    pub(super) fn is_repeated(&self, subject: Subject, kind: &str) -> bool {
        let has = |kind: &str| self.earlier.iter().any(|it| *it == (subject, kind));
        has(kind) || subject == Subject::Thoughts && has("response.output_item.done")
    }

    /// Remembers that the client gets this event.
    pub(super) fn record(&mut self, subject: Subject, kind: &str) {
        let milestone = MILESTONES.into_iter().find(|milestone| *milestone == kind);
        if let Some(milestone) = milestone.filter(|_| subject != Subject::OtherItem) {
            self.milestones.insert((subject, milestone));
        }
    }

    /// Gives an event the position that its item has for the client. `shift` is the offset for events that follow a failover.
    pub(super) fn place(
        &mut self,
        event: &mut Value,
        subject: Subject,
        shift: Option<&mut Option<u64>>,
    ) {
        let mut unknown = Map::new();
        let place = match subject {
            Subject::Text => &mut self.text,
            Subject::Thoughts => &mut self.thoughts,
            Subject::Response | Subject::OtherItem => &mut unknown,
        };
        if let Some(mut index) = event["output_index"].as_u64()
            && !place.contains_key("output_index")
        {
            if let Some(shift) = shift {
                let shift = shift.get_or_insert(self.count.saturating_sub(index));
                index = index.saturating_add(*shift);
                event["output_index"] = index.into();
            }
            self.count = self.count.max(index.saturating_add(1));
        }
        let mut keep = |name: &str, value: Option<&mut Value>| {
            if let Some(value) = value {
                value.clone_from(place.entry(name).or_insert_with(|| value.clone()));
            }
        };
        keep("item_id", event.pointer_mut("/item/id"));
        for name in PLACE {
            keep(name, event.get_mut(name));
        }
    }
}
