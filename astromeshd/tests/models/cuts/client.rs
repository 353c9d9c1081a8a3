//! Assembles a stream as the SDK of its API does.

use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::row::Completion;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Choice {
    role: String,
    pub(super) text: String,
    /// The name and the arguments of each tool call.
    pub(super) calls: String,
    pub(super) ends: Vec<String>,
    /// The text and the arguments, each time that an event of Responses repeats them whole.
    repeated: Vec<String>,
}

/// What a client has at the end of a stream.
#[derive(Debug, Default)]
pub(super) struct Assembled {
    pub(super) choices: BTreeMap<u64, Choice>,
    pub(super) thoughts: String,
    pub(super) signature: String,
    pub(super) output_tokens: Option<u64>,
    /// The error that its SDK raises.
    pub(super) error: Option<String>,
    /// Whether the last event is `response.failed`.
    pub(super) has_failed_response: bool,
    /// The outcome in the record of the request, if the sweep has asked for it.
    pub(super) recorded: Value,
    /// The events that break the rules of the API.
    pub(super) misplaced: Vec<String>,
    pub(super) ids: BTreeSet<String>,
    /// The ids of the blocks or items that have begun and not ended, by their index.
    pub(super) open: BTreeMap<u64, Value>,
    begun: u64,
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

impl Assembled {
    pub(super) fn of(api: ModelApi, stream: &str) -> Self {
        let mut this = Self::default();
        let lines = stream.lines().filter(|line| !line.is_empty());
        let data = lines.filter_map(|line| {
            if api.is_ollama() {
                Some(line)
            } else {
                line.strip_prefix("data: ")
            }
        });
        let last = data.clone().next_back().unwrap_or_default();
        this.has_failed_response = last.contains("\"response.failed\"");
        for (number, data) in data.take_while(|data| *data != "[DONE]").enumerate() {
            let event: Value = serde_json::from_str(data).unwrap_or_default();
            if !event["error"].is_null()
                || matches!(text(&event["type"]), "error" | "response.failed")
            {
                this.error = Some(event.to_string());
                break;
            }
            if event.is_null() || event.get("sequence_number").is_some_and(|it| *it != number) {
                this.misplaced.push(data.to_owned());
            }
            let ids = ["/id", "/message/id", "/response/id"].map(|path| event.pointer(path));
            this.ids
                .extend(ids.into_iter().flatten().map(Value::to_string));
            let counts = [
                "/usage/completion_tokens",
                "/usage/output_tokens",
                "/response/usage/output_tokens",
                "/eval_count",
                "/tokens_predicted",
            ];
            if let Some(tokens) = counts.iter().find_map(|path| event.pointer(path)?.as_u64()) {
                *this.output_tokens.get_or_insert(0) += tokens;
            }
            match api.completion() {
                Some(Completion::FinishReason) => this.completion(&event),
                Some(Completion::StopReason) => this.message(&event),
                Some(Completion::ResponseEvent) => this.response(&event),
                Some(Completion::DoneFlag) => this.ollama(api, &event),
                Some(Completion::StopFlag) => {
                    _ = this.add(&event["index"], &event["content"], &event["stop_type"]);
                }
                None => _ = this.add(&Value::Null, &event["delta"], &Value::Null),
            }
        }
        this
    }

    fn add(&mut self, index: &Value, more: &Value, end: &Value) -> &mut Choice {
        let choice = self.choices.entry(index.as_u64().unwrap_or(0)).or_default();
        choice.text += text(more);
        choice.ends.extend(end.as_str().map(str::to_owned));
        choice
    }

    /// Checks that an event belongs to an open block or item.
    fn place(&mut self, event: &Value, index: &str, [begin, end]: [&str; 2]) {
        let Some(index) = event[index].as_u64() else {
            return;
        };
        let id = event.get("item_id").unwrap_or(&event["item"]["id"]);
        let is_right = if event["type"] == begin {
            self.open.insert(index, id.clone());
            self.begun += 1;
            self.begun == index + 1
        } else {
            self.open.get(&index) == Some(id)
        };
        if event["type"] == end {
            self.open.remove(&index);
        }
        if !is_right {
            self.misplaced.push(event.to_string());
        }
    }

    fn completion(&mut self, event: &Value) {
        for part in event["choices"].as_array().into_iter().flatten() {
            let delta = &part["delta"];
            self.thoughts += text(&delta["reasoning_content"]);
            self.thoughts += text(&delta["reasoning_details"][0]["text"]);
            self.signature += text(&delta["reasoning_details"][0]["signature"]);
            let more = part.get("text").unwrap_or(&delta["content"]);
            let choice = self.add(&part["index"], more, &part["finish_reason"]);
            choice.role += text(&delta["role"]);
            let call = &delta["tool_calls"][0]["function"];
            choice
                .calls
                .extend([text(&call["name"]), text(&call["arguments"])]);
        }
    }

    fn message(&mut self, event: &Value) {
        self.place(
            event,
            "index",
            ["content_block_start", "content_block_stop"],
        );
        let delta = &event["delta"];
        self.thoughts += text(&delta["thinking"]);
        let choice = self.add(&Value::Null, &delta["text"], &delta["stop_reason"]);
        choice.role += text(&event["message"]["role"]);
        choice.calls.extend([
            text(&event["content_block"]["name"]),
            text(&delta["partial_json"]),
        ]);
        if event["type"] == "message_stop" {
            choice.ends.push("message_stop".to_owned());
        }
    }

    fn response(&mut self, event: &Value) {
        self.place(
            event,
            "output_index",
            ["response.output_item.added", "response.output_item.done"],
        );
        let whole = |item: &Value| match text(&item["type"]) {
            "message" => Some(text(&item["content"][0]["text"]).to_owned()),
            "function_call" => Some(text(&item["arguments"]).to_owned()),
            _ => None,
        };
        let choice = self.choices.entry(0).or_default();
        match text(&event["type"]).trim_start_matches("response.") {
            "reasoning_text.delta" => self.thoughts += text(&event["delta"]),
            "output_text.delta" => choice.text += text(&event["delta"]),
            "output_item.added" => choice.calls += text(&event["item"]["name"]),
            "function_call_arguments.delta" => choice.calls += text(&event["delta"]),
            "output_text.done" => choice.repeated.push(text(&event["text"]).to_owned()),
            "content_part.done" => choice
                .repeated
                .push(text(&event["part"]["text"]).to_owned()),
            "output_item.done" => choice.repeated.extend(whole(&event["item"])),
            "completed" | "incomplete" => {
                let response = &event["response"];
                choice.repeated.extend(
                    response["output"]
                        .as_array()
                        .unwrap()
                        .iter()
                        .filter_map(whole),
                );
                choice.ends.push(text(&response["status"]).to_owned());
            }
            _ => {}
        }
    }

    fn ollama(&mut self, api: ModelApi, event: &Value) {
        let (message, field) = match api {
            ModelApi::OllamaChat => (&event["message"], "content"),
            _ => (event, "response"),
        };
        self.thoughts += text(&message["thinking"]);
        let choice = self.add(&Value::Null, &message[field], &event["done_reason"]);
        if let Some(call) = message.pointer("/tool_calls/0/function") {
            choice.calls += &format!("{}{}", text(&call["name"]), call["arguments"]);
        }
    }
}
