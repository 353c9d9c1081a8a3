//! The built-in provider `echo`, which answers with the last message of the user: a test of the whole path without a model.

use crate::formats::api_format::ApiFormat;
use crate::formats::names::ECHO;
use crate::formats::request::ModelRequest;
use astromesh_core::http::response::{Response, event_stream, json};
use astromesh_core::json_tree;
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::chat_completions::{DONE, completion, completion_chunks};
use astromesh_core::model_api::generated_text::WholeText;
use astromesh_core::model_api::messages::{message, message_events, named};
use futures_util::stream;
use hyper::StatusCode;
use hyper::body::Bytes;
use serde::Deserialize;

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
    // One word counts as one token.
    let echo = WholeText {
        model: ECHO,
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
        (ModelApi::Messages, false) => json(StatusCode::OK, &message(&echo)),
        (ModelApi::Messages, true) => {
            let events: Vec<_> = message_events(&echo).iter().map(named).collect();
            event_stream(stream::iter(events))
        }
        (_, false) => json(StatusCode::OK, &completion(&echo)),
        (_, true) => {
            let chunks = completion_chunks(&echo, with_usage);
            let done = Bytes::from_static(DONE.as_bytes());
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

fn words(text: &str) -> usize {
    text.split_whitespace().count()
}
