//! The output of a run as the events of each API. As at real servers, a block or an item begins only if it has a token.

use super::Output;
use crate::untidy::json_line;
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::row::Completion;
use serde_json::{Value, json};

const DONE: &str = "data: [DONE]\n\n";
const PROMPT_TOKENS: usize = 20;

/// The events with which a server reports its failure.
pub(super) fn error(api: ModelApi) -> String {
    let error = json!({"message": "the engine is dead", "type": "server_error", "code": 500});
    match api.completion() {
        Some(Completion::DoneFlag) => write(api, &json!({"error": error["message"]})),
        Some(Completion::StopReason | Completion::ResponseEvent) => {
            write(api, &json!({"type": "error", "error": error}))
        }
        Some(Completion::FinishReason) => write(api, &json!({ "error": error })) + DONE,
        Some(Completion::StopFlag) | None => write(api, &json!({ "error": error })),
    }
}

pub(super) fn write(api: ModelApi, event: &Value) -> String {
    let data = json_line(event);
    match event["type"].as_str() {
        _ if api.is_ollama() => format!("{data}\n"),
        Some(name) => format!("event: {name}\ndata: {data}\n\n"),
        None => format!("data: {data}\n\n"),
    }
}

impl Output {
    pub(super) fn events(&self, api: ModelApi) -> Vec<String> {
        let events = match api.completion() {
            Some(Completion::FinishReason) => self.completion(api),
            Some(Completion::StopReason) => self.message(),
            Some(Completion::ResponseEvent) => self.response(),
            Some(Completion::DoneFlag) => self.ollama(api),
            Some(Completion::StopFlag) => self.llama_cpp(),
            None => self.media(),
        };
        let mut events: Vec<_> = events.iter().map(|event| write(api, event)).collect();
        if api.completion() == Some(Completion::FinishReason) {
            events.push(DONE.to_owned());
        }
        events
    }

    fn tokens(&self) -> usize {
        self.thoughts.len() + self.text.len() + self.arguments.len()
    }

    fn reason(&self, [stop, limit, call]: [&'static str; 3]) -> &'static str {
        if self.is_at_limit {
            limit
        } else if self.arguments.is_empty() {
            stop
        } else {
            call
        }
    }

    fn thoughts_of_chat(&self) -> Vec<Value> {
        let thoughts = self.thoughts.iter();
        if !self.is_signed || self.thoughts.is_empty() {
            return thoughts
                .map(|it| json!({ "reasoning_content": it }))
                .collect();
        }
        let details = |field: &str, value: &str| json!([{"type": "reasoning.text", "format": "anthropic-claude-v1", "index": 0, field: value}]);
        let signature = json!({"reasoning_details": details("signature", &self.thoughts.concat())});
        thoughts
            .map(|it| json!({"reasoning": it, "reasoning_details": details("text", it)}))
            .chain([signature])
            .collect()
    }

    fn completion(&self, api: ModelApi) -> Vec<Value> {
        let mut choices = Vec::new();
        let reason = self.reason(["stop", "length", "tool_calls"]);
        if api == ModelApi::ChatCompletions {
            let mut deltas = vec![json!({"role": "assistant", "content": ""})];
            deltas.extend(self.thoughts_of_chat());
            deltas.extend(self.text.iter().map(|it| json!({ "content": it })));
            for (name, part) in [Some("clock"), None].iter().zip(&self.arguments) {
                deltas.push(json!({"tool_calls": [{"index": 0, "function": {"name": name, "arguments": part}}]}));
            }
            choices.extend(
                deltas
                    .iter()
                    .map(|it| json!({"delta": it, "finish_reason": null})),
            );
            choices.push(json!({"delta": {}, "finish_reason": reason}));
        } else {
            choices.extend(
                self.text
                    .iter()
                    .map(|it| json!({"text": it, "finish_reason": null})),
            );
            choices.push(json!({"text": "", "finish_reason": reason}));
        }
        let mut events = Vec::new();
        for mut choice in choices {
            for index in 0..self.choices {
                choice["index"] = index.into();
                events.push(json!({"id": self.id, "choices": [choice]}));
            }
        }
        let tokens = self.choices * self.tokens();
        let usage = json!({"prompt_tokens": PROMPT_TOKENS, "completion_tokens": tokens, "total_tokens": PROMPT_TOKENS + tokens});
        events.push(json!({"id": self.id, "choices": [], "usage": usage}));
        events
    }

    fn message(&self) -> Vec<Value> {
        let mut events =
            vec![json!({"type": "message_start", "message": {"id": self.id, "role": "assistant"}})];
        let blocks = [
            (
                &self.thoughts,
                json!({"type": "thinking", "thinking": ""}),
                "thinking_delta",
                "thinking",
            ),
            (
                &self.text,
                json!({"type": "text", "text": ""}),
                "text_delta",
                "text",
            ),
            (
                &self.arguments,
                json!({"type": "tool_use", "name": "clock"}),
                "input_json_delta",
                "partial_json",
            ),
        ];
        let blocks = blocks.into_iter().filter(|(tokens, ..)| !tokens.is_empty());
        for (index, (tokens, block, kind, field)) in blocks.enumerate() {
            events.push(
                json!({"type": "content_block_start", "index": index, "content_block": block}),
            );
            for token in tokens {
                events.push(json!({"type": "content_block_delta", "index": index, "delta": {"type": kind, field: token}}));
            }
            events.push(json!({"type": "content_block_stop", "index": index}));
        }
        let reason = self.reason(["end_turn", "max_tokens", "tool_use"]);
        events.push(json!({"type": "message_delta", "delta": {"stop_reason": reason}, "usage": {"output_tokens": self.tokens()}}));
        events.push(json!({"type": "message_stop"}));
        events
    }

    fn response(&self) -> Vec<Value> {
        let mut events =
            vec![json!({"type": "response.created", "response": {"id": self.id, "output": []}})];
        let mut output = Vec::new();
        for (tokens, kind, name) in [
            (&self.thoughts, "reasoning", "reasoning_text"),
            (&self.text, "message", "output_text"),
            (&self.arguments, "function_call", "function_call_arguments"),
        ] {
            if tokens.is_empty() {
                continue;
            }
            let (id, index, whole) = (format!("{}-{kind}", self.id), output.len(), tokens.concat());
            let inner = |kind: &str, field: &str, value: Value| json!({"type": format!("response.{kind}"), "item_id": id, "output_index": index, "content_index": 0, field: value});
            let part = |text: &str| json!({"type": name, "text": text});
            let mut item = json!({"type": kind, "id": id});
            if kind == "function_call" {
                item["name"] = "clock".into();
            }
            events.push(
                json!({"type": "response.output_item.added", "output_index": index, "item": item}),
            );
            if kind == "message" {
                events.push(inner("content_part.added", "part", part("")));
            }
            events.extend(
                tokens
                    .iter()
                    .map(|it| inner(&format!("{name}.delta"), "delta", json!(it))),
            );
            if kind == "message" {
                events.push(inner("output_text.done", "text", json!(whole)));
                events.push(inner("content_part.done", "part", part(&whole)));
            }
            if kind == "function_call" {
                item["arguments"] = whole.into();
            } else {
                item["content"] = json!([part(&whole)]);
            }
            events.push(
                json!({"type": "response.output_item.done", "output_index": index, "item": item}),
            );
            output.push(item);
        }
        let status = self.reason(["completed", "incomplete", "completed"]);
        let usage = json!({"input_tokens": PROMPT_TOKENS, "output_tokens": self.tokens()});
        let response = json!({"id": self.id, "status": status, "output": output, "usage": usage});
        events.push(json!({"type": format!("response.{status}"), "response": response}));
        for (number, event) in events.iter_mut().enumerate() {
            event["sequence_number"] = number.into();
        }
        events
    }

    fn ollama(&self, api: ModelApi) -> Vec<Value> {
        let line = |field: &str, value: Value| match (api, field) {
            (ModelApi::OllamaChat, _) => {
                json!({"message": {"role": "assistant", field: value}, "done": false})
            }
            (_, "content") => json!({"response": value, "done": false}),
            _ => json!({field: value, "done": false}),
        };
        let mut events: Vec<_> = self
            .thoughts
            .iter()
            .map(|it| line("thinking", json!(it)))
            .collect();
        events.extend(self.text.iter().map(|it| line("content", json!(it))));
        if let Ok(arguments) = serde_json::from_str::<Value>(&self.arguments.concat()) {
            events.push(line(
                "tool_calls",
                json!([{"function": {"name": "clock", "arguments": arguments}}]),
            ));
        }
        let mut last = line("content", json!(""));
        last["done"] = true.into();
        last["done_reason"] = self.reason(["stop", "length", "stop"]).into();
        last["prompt_eval_count"] = PROMPT_TOKENS.into();
        last["eval_count"] = self.tokens().into();
        events.push(last);
        events
    }

    fn llama_cpp(&self) -> Vec<Value> {
        let mut events = Vec::new();
        for token in &self.text {
            events.extend(
                (0..self.choices)
                    .map(|index| json!({"index": index, "content": token, "stop": false})),
            );
        }
        let reason = self.reason(["eos", "limit", "eos"]);
        for index in 0..self.choices {
            events.push(json!({"index": index, "content": "", "stop": true, "stop_type": reason, "tokens_predicted": self.tokens()}));
        }
        events
    }

    /// Speech, transcripts and images differ in the names of their events, which a node does not read.
    fn media(&self) -> Vec<Value> {
        let mut events: Vec<_> = self
            .text
            .iter()
            .map(|it| json!({"type": "media.delta", "delta": it}))
            .collect();
        events.push(json!({"type": "media.done", "usage": {"output_tokens": self.tokens()}}));
        events
    }
}
