//! The built-in provider `echo`, which answers with the last message of the user: a test of the whole path without a model.

use crate::api_format::ApiFormat;
use crate::request::ModelRequest;
use astromesh_core::http::response::{Response, event_stream, json};
use astromesh_core::model_api::ModelApi;
use astromesh_core::{clock, json_tree};
use futures_util::stream;
use hyper::StatusCode;
use hyper::body::Bytes;
use serde::Deserialize;
use serde_json::{Value, json as value};
use uuid::Uuid;

/// The name of the provider, and of its model.
pub const ECHO: &str = "echo";

/// The APIs that it offers.
pub(crate) const APIS: [ModelApi; 2] = [ModelApi::ChatCompletions, ModelApi::Messages];

/// The fields that Chat Completions and Messages have in common, and what differs in how usage is reported.
#[derive(Deserialize)]
struct EchoRequest {
    messages: Vec<EchoMessage>,
    system: Option<EchoContent>,
    stream: Option<bool>,
    stream_options: Option<StreamOptions>,
}

#[derive(Deserialize)]
struct StreamOptions {
    include_usage: Option<bool>,
}

#[derive(Deserialize)]
struct EchoMessage {
    role: String,
    content: Option<EchoContent>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum EchoContent {
    Text(String),
    Parts(Vec<Part>),
}

#[derive(Deserialize)]
struct Part {
    text: Option<String>,
}

/// What to answer. One word counts as one token.
struct Echo {
    text: String,
    prompt_tokens: usize,
    completion_tokens: usize,
}

/// The answer to a request by Chat Completions or Messages; `None` for other APIs.
pub(crate) fn answer(request: &ModelRequest) -> Option<Response> {
    if !APIS.contains(&request.api) {
        return None;
    }
    let invalid = |reason: &str| {
        let message = format!("messages: {reason}");
        ApiFormat::of(request.api).invalid_request("messages", &message)
    };
    let asked: EchoRequest = match json_tree::parse(&request.body) {
        Ok(asked) => asked,
        Err(error) => return Some(invalid(&error.to_string())),
    };
    let text = |content: &Option<EchoContent>| {
        content.as_ref().map_or_else(String::new, EchoContent::text)
    };
    let mut messages = asked.messages.iter();
    let Some(last) = messages.rfind(|message| message.role == "user") else {
        return Some(invalid("expected one of role user, found none"));
    };
    let messages = asked.messages.iter().map(|message| text(&message.content));
    let echo = Echo {
        text: text(&last.content),
        prompt_tokens: messages
            .chain([text(&asked.system)])
            .map(|text| words(&text))
            .sum(),
        completion_tokens: words(&text(&last.content)),
    };
    let options = asked.stream_options;
    let with_usage = options.and_then(|options| options.include_usage) == Some(true);
    Some(match (request.api, asked.stream == Some(true)) {
        (ModelApi::Messages, false) => json(StatusCode::OK, &echo.message()),
        (ModelApi::Messages, true) => {
            let events: Vec<_> = echo.message_events().iter().map(named).collect();
            event_stream(stream::iter(events))
        }
        (_, false) => json(StatusCode::OK, &echo.completion()),
        (_, true) => {
            let chunks = echo.completion_chunks(with_usage);
            let done = Bytes::from_static(b"data: [DONE]\n\n");
            let chunks = chunks
                .into_iter()
                .map(|chunk| format!("data: {chunk}\n\n").into());
            event_stream(stream::iter(chunks.chain([done])))
        }
    })
}

impl EchoContent {
    fn text(&self) -> String {
        match self {
            Self::Text(text) => text.clone(),
            Self::Parts(parts) => {
                let texts = parts.iter().filter_map(|part| part.text.as_deref());
                texts.collect::<Vec<_>>().join("\n")
            }
        }
    }
}

impl Echo {
    fn pieces(&self) -> impl Iterator<Item = &str> {
        self.text.split_inclusive(char::is_whitespace)
    }

    fn completion(&self) -> Value {
        let choice = value!({
            "index": 0,
            "message": {"role": "assistant", "content": self.text, "refusal": null},
            "logprobs": null,
            "finish_reason": "stop",
        });
        let mut completion = chunk("chat.completion", &[choice]);
        completion["usage"] = self.completion_usage();
        completion
    }

    fn completion_chunks(&self, with_usage: bool) -> Vec<Value> {
        let delta = |delta: Value, finish: Option<&str>| value!({"index": 0, "delta": delta, "finish_reason": finish});
        let mut choices = vec![delta(value!({"role": "assistant", "content": ""}), None)];
        choices.extend(
            self.pieces()
                .map(|piece| delta(value!({"content": piece}), None)),
        );
        choices.push(delta(value!({}), Some("stop")));
        let mut chunks = vec![chunk("chat.completion.chunk", &[]); choices.len()];
        for (chunk, choice) in chunks.iter_mut().zip(choices) {
            chunk["choices"] = value!([choice]);
        }
        if with_usage {
            let mut last = chunks[0].clone();
            last["choices"] = value!([]);
            last["usage"] = self.completion_usage();
            chunks.push(last);
        }
        chunks
    }

    fn completion_usage(&self) -> Value {
        value!({
            "prompt_tokens": self.prompt_tokens,
            "completion_tokens": self.completion_tokens,
            "total_tokens": self.prompt_tokens + self.completion_tokens,
        })
    }

    fn message(&self) -> Value {
        value!({
            "id": format!("msg_{}", Uuid::new_v4().simple()),
            "type": "message",
            "role": "assistant",
            "model": ECHO,
            "content": [{"type": "text", "text": self.text}],
            "stop_reason": "end_turn",
            "stop_sequence": null,
            "usage": {"input_tokens": self.prompt_tokens, "output_tokens": self.completion_tokens},
        })
    }

    fn message_events(&self) -> Vec<Value> {
        let mut start = self.message();
        (start["content"], start["stop_reason"]) = (value!([]), Value::Null);
        start["usage"]["output_tokens"] = 0.into();
        let mut events = vec![
            value!({"type": "message_start", "message": start}),
            value!({"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}}),
        ];
        events.extend(self.pieces().map(|piece| {
            let delta = value!({"type": "text_delta", "text": piece});
            value!({"type": "content_block_delta", "index": 0, "delta": delta})
        }));
        events.extend([
            value!({"type": "content_block_stop", "index": 0}),
            value!({
                "type": "message_delta",
                "delta": {"stop_reason": "end_turn", "stop_sequence": null},
                "usage": {"output_tokens": self.completion_tokens},
            }),
            value!({"type": "message_stop"}),
        ]);
        events
    }
}

fn chunk(object: &str, choices: &[Value]) -> Value {
    value!({
        "id": format!("chatcmpl-{}", Uuid::new_v4().simple()),
        "object": object,
        "created": clock::timestamp().as_second(),
        "model": ECHO,
        "choices": choices,
    })
}

/// An event whose name is its type, as Anthropic sends them.
fn named(event: &Value) -> Bytes {
    let name = event["type"].as_str().unwrap_or_default();
    format!("event: {name}\ndata: {event}\n\n").into()
}

fn words(text: &str) -> usize {
    text.split_whitespace().count()
}
