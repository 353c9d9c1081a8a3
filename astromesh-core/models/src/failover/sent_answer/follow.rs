//! Follows the events of an answer in the format of each API, and makes those of the rest a part of it.

use super::SentAnswer;
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::ollama::as_generated;
use astromesh_core::model_api::row::Completion;
use serde_json::{Map, Value};

/// Whether a field of a message has a value: servers send many fields with each event.
pub(in crate::failover) fn has_value(value: &Value) -> bool {
    match value {
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Whether an item of `reasoning_details` has a signature, or encrypted thoughts.
pub(super) fn is_signed_detail(detail: &Value) -> bool {
    has_value(&detail["signature"]) || has_value(&detail["data"])
}

impl SentAnswer {
    /// Follows an event, and changes it as the client needs it. Returns whether the client gets it.
    pub(super) fn follow(&mut self, event: &mut Value) -> bool {
        if !event.is_object() {
            // No API has such events.
            return false;
        }
        self.end.follow(event);
        match self.api.completion() {
            Some(Completion::StopReason) => self.follow_message(event),
            Some(Completion::ResponseEvent) => self.follow_response(event),
            Some(Completion::DoneFlag) => self.follow_ollama(event),
            Some(Completion::FinishReason) => self.follow_completion(event),
            Some(Completion::StopFlag) | None => {
                self.add(event.get_mut("content"));
                self.count(Some(event), "tokens_evaluated", "tokens_predicted");
                true
            }
        }
    }

    /// Gives the event the fields that name the answer.
    pub(super) fn identify(&mut self, event: &mut Value, names: &[&str]) {
        for name in names {
            if let Some(value) = event.get_mut(*name) {
                let first = self.identity.entry(*name);
                value.clone_from(first.or_insert_with(|| value.clone()));
            }
        }
    }

    /// Moves the tokens before the seam from the prompt to the answer.
    pub(super) fn count(&self, usage: Option<&mut Value>, prompt: &str, answer: &str) {
        let (Some(seam), Some(usage)) = (&self.seam, usage) else {
            return;
        };
        let (before, in_prompt) = (seam.before as u64, seam.in_prompt as u64);
        if let Some(tokens) = usage[prompt].as_u64() {
            let tokens = tokens.saturating_sub(in_prompt);
            usage[prompt] = tokens.into();
            // The next server may have found the beginning of the answer in its cache as well.
            let cached = usage.pointer_mut(&format!("/{prompt}_details/cached_tokens"));
            if let Some(cached) = cached.filter(|cached| cached.as_u64() > Some(tokens)) {
                *cached = tokens.into();
            }
        }
        let mut surplus = 0;
        if let Some(tokens) = usage[answer].as_u64() {
            if self.is_at_limit() {
                surplus = tokens;
            }
            usage[answer] = (tokens - surplus).saturating_add(before).into();
        }
        if let Some(tokens) = usage["total_tokens"].as_u64() {
            let tokens = tokens.saturating_sub(surplus);
            usage["total_tokens"] = tokens.saturating_add(before - in_prompt).into();
        }
    }

    /// Looks for more than text in a message, or in a part of one.
    fn look_for_media(&mut self, message: &Map<String, Value>) {
        for (name, value) in message.iter().filter(|(_, value)| has_value(value)) {
            match name.as_str() {
                "role" | "name" => {}
                "tool_calls" | "function_call" => self.has_call = true,
                "content" => self.has_media |= !value.is_string(),
                "reasoning_details" => {
                    self.has_reasoning_details = true;
                    // OpenRouter sends the signature last. The format of a model that signs nothing is "unknown".
                    for detail in value.as_array().into_iter().flatten() {
                        self.has_signed_thoughts |=
                            detail["format"] != "unknown" || is_signed_detail(detail);
                    }
                }
                thoughts if thoughts.starts_with("reasoning") || thoughts == "thinking" => {}
                _ => self.has_media = true,
            }
        }
    }

    /// An event of Chat Completions or Completions.
    fn follow_completion(&mut self, event: &mut Value) -> bool {
        self.identify(event, &["id", "created", "model"]);
        self.count(event.get_mut("usage"), "prompt_tokens", "completion_tokens");
        let mut has_news = !event["usage"].is_null();
        let choices = event.get_mut("choices").and_then(Value::as_array_mut);
        for choice in choices.into_iter().flatten() {
            has_news |= has_value(&choice["finish_reason"]);
            if let Some(text) = choice.get_mut("text") {
                self.add(Some(text));
                has_news |= text != "";
                continue;
            }
            let index = choice["index"]
                .as_u64()
                .and_then(|it| u16::try_from(it).ok());
            let Some(delta) = choice.get_mut("delta").and_then(Value::as_object_mut) else {
                continue;
            };
            if !self.started.insert(index.unwrap_or_default()) && self.seam.is_some() {
                delta.remove("role");
            }
            if self.is_at_limit() {
                delta.remove("tool_calls");
            }
            self.look_for_media(delta);
            // vLLM sends the same thoughts under both names.
            let mut thoughts = delta.iter_mut().filter(|(name, value)| {
                matches!(name.as_str(), "reasoning_content" | "reasoning") && has_value(value)
            });
            if let Some((_, first)) = thoughts.next() {
                self.think(Some(first));
                thoughts.for_each(|(_, same)| same.clone_from(first));
            }
            self.add(delta.get_mut("content"));
            let mut values = delta.values();
            has_news |= values.any(|value| !value.is_null() && *value != "");
        }
        self.seam.is_none() || has_news
    }

    /// An event of Ollama's own API.
    fn follow_ollama(&mut self, event: &mut Value) -> bool {
        self.identify(event, &["model"]);
        if let Some(message) = event["message"].as_object() {
            self.look_for_media(message);
        }
        let (text, thoughts) = if self.api == ModelApi::OllamaGenerate {
            as_generated(event);
            ("/response", "/thinking")
        } else {
            ("/message/content", "/message/thinking")
        };
        self.add(event.pointer_mut(text));
        self.think(event.pointer_mut(thoughts));
        self.has_call |= has_value(&event["tool_calls"]);
        self.has_media |= has_value(&event["image"]);
        self.count(Some(event), "prompt_eval_count", "eval_count");
        true
    }
}
