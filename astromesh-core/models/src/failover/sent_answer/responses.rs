//! Follows an answer of OpenAI's Responses, which is a list of items. After a failover, the new message and reasoning continue the
//! items that the client already has. Other items, such as tool calls, get the next indices.

use super::SentAnswer;
use super::follow::has_value;
use astromesh_core::model_api::responses::{Subject, is_end_of_response, set_text};
use serde_json::{Value, json};

impl SentAnswer {
    /// The events that end the message of the earlier server, if `next` shows that the rest has no text. Pass them to [`Self::follow`],
    /// which fills them in.
    pub(super) fn end_of_open_text(&self, next: &Value) -> Vec<Value> {
        const ADDED: &str = "response.output_item.added";
        let is_other_item = next["type"] == ADDED && Subject::of(next, ADDED) == Subject::OtherItem;
        let is_open = self.items.is_repeated(Subject::Text, ADDED) && !self.items.has_own_text;
        let mut events = Vec::new();
        if is_open && (is_other_item || is_end_of_response(next)) {
            let item = self.message_item();
            if self
                .items
                .is_repeated(Subject::Text, "response.content_part.added")
            {
                let event = |kind: &str, name: &str, value: &Value| json!({"type": kind, "item_id": item["id"], "output_index": 0, "content_index": 0, name: value});
                events.push(event(
                    "response.output_text.done",
                    "text",
                    &item["content"][0]["text"],
                ));
                events.push(event(
                    "response.content_part.done",
                    "part",
                    &item["content"][0],
                ));
            }
            events.push(
                json!({"type": "response.output_item.done", "output_index": 0, "item": item}),
            );
        }
        events
    }

    /// The message with all text so far.
    fn message_item(&self) -> Value {
        let part = json!({"type": "output_text", "text": self.text, "annotations": []});
        json!({"type": "message", "id": self.items.text.get("item_id"), "role": "assistant", "status": "completed", "content": [part]})
    }

    /// Follows an event. Returns whether the client gets it.
    pub(super) fn follow_response(&mut self, event: &mut Value) -> bool {
        let kind = event["type"].as_str().unwrap_or_default().to_owned();
        let subject = Subject::of(event, &kind);
        if subject == Subject::OtherItem && self.is_at_limit() {
            return false;
        }
        self.items.has_own_text |= subject == Subject::Text;
        self.items.is_stored |= event["response"]["store"] == true;
        if (subject, kind.as_str()) == (Subject::Thoughts, "response.output_item.added") {
            self.has_signed_thoughts |=
                self.items.is_stored || has_value(&event["item"]["encrypted_content"]);
        }
        let item = event["item"]["type"].as_str();
        self.has_call |= item.is_some_and(|item| item.ends_with("_call"));
        match kind.as_str() {
            "response.output_text.delta" => self.add(event.get_mut("delta")),
            "response.reasoning_text.delta" | "response.reasoning_summary_text.delta" => {
                self.think(event.get_mut("delta"));
            }
            kind => self.has_media |= kind.ends_with(".delta") && subject != Subject::Thoughts,
        }
        let is_emptied = self.seam.is_some() && event["delta"] == "";
        if is_emptied || self.items.is_repeated(subject, &kind) {
            return false;
        }
        self.items.record(subject, &kind);
        if let Some(response) = event.get_mut("response") {
            let is_restart = self.seam.as_ref().is_some_and(|seam| seam.in_prompt == 0);
            if is_restart && response["store"] == true {
                // The client names this id in its next turn, and the first run has stored no answer.
                self.identity.remove("id");
            }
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
        if self.is_at_limit() {
            output.retain(|item| item["type"] == "reasoning" || item["type"] == "message");
        }
        if !self.items.text.is_empty() && output.iter().all(|item| item["type"] != "message") {
            let place = output
                .iter()
                .take_while(|item| item["type"] == "reasoning")
                .count();
            output.insert(place, self.message_item());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::rest;
    use super::*;
    use astromesh_core::model_api::ModelApi;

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
