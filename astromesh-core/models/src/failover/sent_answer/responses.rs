//! Follows an answer of OpenAI's Responses, which is a list of items. After a failover, the new message and reasoning continue the
//! items that the client already has. Other items, such as tool calls, get the next indices.

use super::SentAnswer;
use super::items::Subject;
use serde_json::Value;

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
            kind => self.has_media |= kind.ends_with(".delta") && subject != Subject::Thoughts,
        }
        if self.items.is_repeated(subject, &kind) {
            return false;
        }
        self.items.record(subject, &kind);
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
