//! Follows an answer of OpenAI's Responses, which is a list of items. The message and the reasoning of the rest continue those that the
//! client has. Other items, such as calls of tools, get the next indices.

use super::SentAnswer;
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

/// What an event is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Response,
    Text,
    Thoughts,
    OtherItem,
}

/// The items that the client has.
#[derive(Debug, Default)]
pub(super) struct Items {
    /// How many have begun.
    count: u64,
    /// The [`PLACE`] of the message, and that of the reasoning.
    text: Map<String, Value>,
    thoughts: Map<String, Value>,
    /// The reasoning, if it is done.
    reasoning: Option<Value>,
    milestones: BTreeSet<(Subject, &'static str)>,
    /// Those that earlier servers have sent.
    earlier: BTreeSet<(Subject, &'static str)>,
    /// The number of the last event.
    number: Option<u64>,
}

impl Subject {
    fn of(event: &Value, kind: &str) -> Self {
        let item = event["item"]["type"].as_str();
        let name = item.or(event["part"]["type"].as_str());
        match name.unwrap_or(kind.trim_start_matches("response.")) {
            _ if event["response"].is_object() => Self::Response,
            name if name == "message" || name.starts_with("output_text") => Self::Text,
            name if name == "summary_text" || name.starts_with("reasoning") => Self::Thoughts,
            _ => Self::OtherItem,
        }
    }
}

impl Items {
    /// Another server continues the answer.
    pub(super) fn begin_rest(&mut self) {
        self.earlier.clone_from(&self.milestones);
    }

    /// The `sequence_number` of the next event.
    pub(super) fn next_number(&self) -> u64 {
        self.number.map_or(0, |number| number.saturating_add(1))
    }

    /// Whether an earlier server has sent this event, or has finished the reasoning that it belongs to.
    fn is_repeated(&self, subject: Subject, kind: &str) -> bool {
        let has = |kind: &str| self.earlier.iter().any(|it| *it == (subject, kind));
        has(kind) || subject == Subject::Thoughts && has("response.output_item.done")
    }

    /// Gives an event the place that its item has for the client. `shift` is that of the seam, if the event is of the rest.
    fn place(&mut self, event: &mut Value, subject: Subject, shift: Option<&mut Option<u64>>) {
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

impl SentAnswer {
    /// Follows an event. Returns whether the client gets it.
    pub(super) fn follow_response(&mut self, event: &mut Value) -> bool {
        let kind = event["type"].as_str().unwrap_or_default().to_owned();
        let subject = Subject::of(event, &kind);
        let item = event["item"]["type"].as_str();
        self.has_call |= item.is_some_and(|item| item.ends_with("_call"));
        match kind.as_str() {
            "response.output_text.delta" => self.add(event.get_mut("delta")),
            "response.reasoning_text.delta" | "response.reasoning_summary_text.delta" => {
                self.think(event.get_mut("delta"));
            }
            "response.completed" | "response.incomplete" => self.is_finished = true,
            kind => self.has_media |= kind.ends_with(".delta") && subject != Subject::Thoughts,
        }
        if self.items.is_repeated(subject, &kind) {
            return false;
        }
        let milestone = MILESTONES.into_iter().find(|milestone| *milestone == kind);
        if let Some(milestone) = milestone.filter(|_| subject != Subject::OtherItem) {
            self.items.milestones.insert((subject, milestone));
        }
        if let Some(response) = event.get_mut("response") {
            self.identify(response, &["id", "created_at", "model"]);
            self.count(response.get_mut("usage"), "input_tokens", "output_tokens");
        }
        let shift = self.seam.as_mut().map(|seam| &mut seam.shift);
        self.items.place(event, subject, shift);
        if self.seam.is_some() {
            self.complete(event, subject, &kind);
            event["sequence_number"] = self.items.next_number().into();
        }
        self.items.number = event["sequence_number"].as_u64().or(self.items.number);
        if (subject, kind.as_str()) == (Subject::Thoughts, "response.output_item.done") {
            self.items.reasoning = Some(event["item"].clone());
        }
        true
    }

    /// Puts all that the client has into the events of the rest that repeat it.
    fn complete(&self, event: &mut Value, subject: Subject, kind: &str) {
        let whole = match subject {
            Subject::Text => &self.text,
            Subject::Thoughts => &self.thoughts,
            Subject::Response => return self.complete_output(event),
            Subject::OtherItem => return,
        };
        if !kind.ends_with(".done") {
            return;
        }
        for path in ["/text", "/part/text"] {
            if let Some(text) = event.pointer_mut(path) {
                *text = whole.as_str().into();
            }
        }
        if let Some(item) = event.get_mut("item") {
            set_text(item, whole);
        }
    }

    fn complete_output(&self, event: &mut Value) {
        let Some(Value::Array(output)) = event.pointer_mut("/response/output") else {
            return;
        };
        for item in output.iter_mut() {
            let (place, whole) = match item["type"].as_str() {
                Some("message") => (&self.items.text, &self.text),
                Some("reasoning") => (&self.items.thoughts, &self.thoughts),
                _ => continue,
            };
            if let Some(id) = place.get("item_id") {
                item["id"] = id.clone();
            }
            set_text(item, whole);
        }
        if let Some(reasoning) = &self.items.reasoning {
            output.retain(|item| item["type"] != "reasoning");
            output.insert(0, reasoning.clone());
        }
    }
}

/// Replaces the text in the parts of an item.
fn set_text(item: &mut Value, whole: &str) {
    for name in ["content", "summary"] {
        let parts = item.get_mut(name).and_then(Value::as_array_mut);
        for text in parts
            .into_iter()
            .flatten()
            .filter_map(|it| it.get_mut("text"))
        {
            *text = whole.into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::rest;
    use super::*;
    use astromesh_core::model_api::ModelApi;
    use serde_json::json;

    /// The events of an item with these deltas.
    fn item(kind: &str, id: &str, index: u64, deltas: &[&str]) -> Vec<Value> {
        let name = match kind {
            "message" => "output_text",
            "reasoning" => "reasoning_text",
            _ => "function_call_arguments",
        };
        let event = |step: &str, content: Value| {
            let item = json!({"type": kind, "id": id, "content": content});
            json!({"type": format!("response.output_item.{step}"), "output_index": index, "item": item})
        };
        let delta = |text| json!({"type": format!("response.{name}.delta"), "item_id": id, "output_index": index, "delta": text});
        let mut events = vec![event("added", json!([]))];
        events.extend(deltas.iter().map(delta));
        events.push(event("done", json!([{"text": deltas.concat()}])));
        events
    }

    /// All events of a response.
    fn response(id: &str, items: &[Vec<Value>]) -> Vec<Value> {
        let output = items.iter().map(|events| &events[events.len() - 1]["item"]);
        let output: Vec<_> = output.collect();
        let created = json!({"type": "response.created", "response": {"id": id}});
        let completed =
            json!({"type": "response.completed", "response": {"id": id, "output": output}});
        let mut events = [vec![created], items.concat(), vec![completed]].concat();
        for (number, event) in events.iter_mut().enumerate() {
            event["sequence_number"] = number.into();
        }
        events
    }

    /// Checks that the client gets `whole` if its server breaks off after so many events, and the next one answers with `next`.
    fn assert_joined(whole: &[Vec<Value>], events: usize, next: &[Vec<Value>]) {
        let whole = response("first", whole);
        let (beginning, expected) = whole.split_at(events);
        let next = response("second", next);
        assert_eq!(rest(ModelApi::Responses, beginning, false, &next), expected);
    }

    #[test]
    fn open_reasoning_goes_on_in_its_item() {
        let text = item("message", "m", 1, &["One"]);
        let whole = [item("reasoning", "r", 0, &["Hm", "\n\nSo"]), text.clone()];
        assert_joined(&whole, 3, &[item("reasoning", "r2", 0, &["So"]), text]);
    }

    #[test]
    fn finished_reasoning_is_not_repeated() {
        let text = item("message", "m", 1, &["One"]);
        let whole = [item("reasoning", "r", 0, &["Hm"]), text.clone()];
        assert_joined(&whole, 4, &[item("reasoning", "r2", 0, &["So"]), text]);
    }

    #[test]
    fn the_reasoning_before_the_text_and_a_call_behind_it_keep_their_places() {
        let whole = [
            item("reasoning", "r", 0, &["Hm"]),
            item("message", "m", 1, &["One ", "two"]),
            item("function_call", "f", 2, &["{}"]),
        ];
        let next = [
            item("message", "m2", 0, &["two"]),
            item("function_call", "f", 1, &["{}"]),
        ];
        assert_joined(&whole, 6, &next);
    }
}
