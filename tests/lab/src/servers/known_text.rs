//! Servers whose model streams one known text, a token in each event, and goes on from the text that it gets. A test can cut the
//! first run of a request at any place.
//!
//! The model thinks if the request has `think`, and calls a tool after its text if it has `tools`. With `tool_choice` it writes no text.
//! With `sign`, a chat has signed thoughts as at OpenRouter. Their signature is their whole text.

mod events;
mod refusals;

pub use refusals::Refusal;

use super::raw::{Mock, ReceivedRequest, Responder, Step, answer, end, part, stream};
use astromesh_core::model_api::ModelApi;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The prompt. The model rejects any other one, except a list of tokens.
pub const QUESTION: &str = "Tell me what the animals do at noon:\n";
/// The tokens of the answer.
pub const TEXT: [&str; 4] = ["Riverside", " foxes", "\n\n", "sleep"];
/// The tokens of the thoughts.
pub const THOUGHTS: [&str; 2] = ["Hm.", "Hm."];
/// The tokens of the arguments of the tool call.
pub const ARGUMENTS: [&str; 2] = ["{\"hour\":", "12}"];

/// The program that a server imitates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    LlamaCpp,
    Ollama,
    /// Ollama with a model whose template closes the last message.
    OllamaImported,
    Vllm,
    Sglang,
    Other,
}

/// Where a stream is cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    BeforeHead,
    /// After the head and so many events.
    After(usize),
    /// In the middle of the event with this index.
    Inside(usize),
}

/// What happens there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The connection closes.
    Closed,
    /// The body ends as if it were whole. Without chunks, a closed connection looks like that.
    Ended,
    /// An error event, or the status 500 in place of the head.
    Error,
    /// An error event in one chunk with the event before it.
    ErrorInChunk,
    /// An event that refuses the request or its answer.
    Refusal(Refusal),
    /// The same in one chunk with the event before it.
    RefusalInChunk(Refusal),
    /// The server waits, so that the test can kill its node.
    NodeDies,
}

/// The model `m`, which any number of servers share. It tells requests apart by their field `user`.
#[derive(Debug)]
pub struct KnownText {
    kind: Kind,
    cuts: Mutex<HashMap<String, (Place, Fault)>>,
    runs: Mutex<HashMap<String, Vec<Value>>>,
}

/// The tokens of each choice in one run.
struct Output {
    id: String,
    thoughts: Vec<&'static str>,
    text: Vec<&'static str>,
    arguments: Vec<&'static str>,
    is_at_limit: bool,
    is_signed: bool,
    choices: usize,
}

impl KnownText {
    /// The model as this program runs it.
    pub fn new(kind: Kind) -> Arc<Self> {
        Arc::new(Self {
            kind,
            cuts: Mutex::default(),
            runs: Mutex::default(),
        })
    }

    /// Starts a server, and returns the settings of a provider for it in YAML.
    pub async fn start_server(self: &Arc<Self>, name: &str) -> String {
        let (owner, kind, path) = match self.kind {
            Kind::LlamaCpp => ("llamacpp", "", "/v1"),
            Kind::Ollama | Kind::OllamaImported => ("library", "type: ollama, ", ""),
            Kind::Vllm => ("vllm", "", "/v1"),
            Kind::Sglang => ("sglang", "", "/v1"),
            Kind::Other => ("other", "", "/v1"),
        };
        let server = Mock::with(&[]).await;
        let list = json!({"data": [{"id": "m", "owned_by": owner}]});
        server.respond_to_list_with(vec![answer(200, &list.to_string())]);
        server.has_loaded(vec![answer(
            200,
            r#"{"models":[{"name":"m","model":"m"}]}"#,
        )]);
        server.respond_by(self.clone());
        format!(
            "{{name: {name}, {kind}base_url: 'http://{}{path}', parallel: 256}}",
            server.address
        )
    }

    /// Cuts the next run for `user`, on whichever server it is.
    pub fn cut(&self, user: &str, place: Place, fault: Fault) {
        self.cuts
            .lock()
            .unwrap()
            .insert(user.to_owned(), (place, fault));
    }

    /// The bodies of the runs for `user`.
    pub fn runs(&self, user: &str) -> Vec<Value> {
        self.runs
            .lock()
            .unwrap()
            .get(user)
            .cloned()
            .unwrap_or_default()
    }

    /// The events of an unbroken answer. `None` if the request is invalid.
    pub fn events(&self, api: ModelApi, body: &Value, id: &str) -> Option<Vec<String>> {
        let begun = count_tokens(&self.text_so_far(api, body)?)?;
        let limits = [
            "/max_tokens",
            "/max_completion_tokens",
            "/max_output_tokens",
            "/n_predict",
            "/options/num_predict",
        ];
        let limit = limits.iter().find_map(|path| body.pointer(path)?.as_u64());
        if limit == Some(0) {
            return None;
        }
        let mut left = limit.unwrap_or(100) as usize;
        let mut write = |is_wanted: bool, tokens: &[&'static str]| {
            let count = if is_wanted { tokens.len().min(left) } else { 0 };
            left -= count;
            tokens[..count].to_vec()
        };
        let prompts = body["prompt"].as_array().filter(|it| !it[0].is_number());
        let output = Output {
            id: id.to_owned(),
            thoughts: write(body["think"] == true && begun == 0, &THOUGHTS),
            text: write(body["tool_choice"].is_null(), &TEXT[begun..]),
            arguments: write(body["tools"][0]["type"] == "function", &ARGUMENTS),
            is_at_limit: left == 0,
            is_signed: body["sign"] == true,
            choices: prompts.map_or(1, Vec::len) * body["n"].as_u64().unwrap_or(1) as usize,
        };
        Some(output.events(api))
    }

    /// What the model takes for the beginning of its answer.
    fn text_so_far(&self, api: ModelApi, body: &Value) -> Option<String> {
        let names = ["messages", "input", "prompt"];
        let prompt = names
            .iter()
            .find_map(|name| body.get(name))
            .unwrap_or(&Value::Null);
        if prompt[0].is_number() || prompt[0][0].is_number() {
            return Some(String::new());
        }
        if prompt[0]["role"].is_null() {
            let text = text_of(&body["input_prefix"]) + &text_of(prompt.get(0).unwrap_or(prompt));
            return text.strip_prefix(QUESTION).map(str::to_owned);
        }
        if text_of(&prompt[0]["content"]) != QUESTION || !prompt[2].is_null() {
            return None;
        }
        let is_open = match self.kind {
            Kind::LlamaCpp | Kind::Ollama => true,
            Kind::Vllm if api == ModelApi::Responses => prompt[1]["status"] == "incomplete",
            Kind::Vllm | Kind::Sglang => body["continue_final_message"] == true,
            Kind::OllamaImported | Kind::Other => false,
        };
        let text = text_of(&prompt[1]["content"]);
        if !is_open || text.is_empty() {
            return Some(String::new());
        }
        if self.kind == Kind::Sglang && body["think"] == true {
            return Some(text.split_once("</think>")?.1.to_owned());
        }
        Some(text)
    }

    /// The prompt that Ollama makes of a chat.
    fn render(&self, body: &Value) -> String {
        let messages = body["messages"].as_array().unwrap();
        let mut prompt: String = messages.iter().map(|it| text_of(&it["content"])).collect();
        if self.kind == Kind::OllamaImported && messages.len() > 1 {
            prompt += "<end>";
        }
        prompt
    }
}

impl Responder for KnownText {
    fn steps(&self, request: &ReceivedRequest) -> Vec<Step> {
        let body: Value = serde_json::from_slice(&request.body).unwrap_or_default();
        let whole = |status, body: Value| vec![answer(status, &body.to_string())];
        if request.path == "/tokenize" {
            let text = text_of(&body["prompt"]);
            let count = text.split_whitespace().count() + text.matches("\n\n").count();
            return whole(200, json!({ "count": count }));
        }
        if body["_debug_render_only"] == true {
            return whole(
                200,
                json!({"_debug_info": {"rendered_template": self.render(&body)}}),
            );
        }
        let Some(api) = ModelApi::at(&request.path).filter(|api| api.runs_model()) else {
            return whole(404, json!({}));
        };
        let user = body["user"].as_str().unwrap_or_default();
        self.runs
            .lock()
            .unwrap()
            .entry(user.to_owned())
            .or_default()
            .push(body.clone());
        let cut = self.cuts.lock().unwrap().remove(user);
        let id = if cut.is_some() { "cut" } else { "whole" };
        match self.events(api, &body, id) {
            Some(events) => stream_steps(api, events, cut),
            None => whole(
                400,
                json!({"error": {"message": format!("invalid request: {body}")}}),
            ),
        }
    }
}

fn stream_steps(api: ModelApi, mut events: Vec<String>, cut: Option<(Place, Fault)>) -> Vec<Step> {
    const LINES: &str = "HTTP/1.1 200 OK\r\ncontent-type: application/x-ndjson\r\ntransfer-encoding: chunked\r\n\r\n";
    let (place, fault) = cut.unwrap_or((Place::After(events.len()), Fault::Ended));
    match place {
        Place::BeforeHead => {
            return vec![match fault {
                Fault::Closed | Fault::Ended => Step::Cut,
                Fault::Error | Fault::ErrorInChunk => {
                    answer(500, r#"{"error":{"message":"the engine is dead"}}"#)
                }
                Fault::Refusal(refusal) | Fault::RefusalInChunk(refusal) => answer(
                    400,
                    &json!({"error": {"message": refusal.message()}}).to_string(),
                ),
                Fault::NodeDies => Step::Hang,
            }];
        }
        Place::After(count) => events.truncate(count),
        Place::Inside(index) => {
            events.truncate(index + 1);
            let half = events[index].len() / 2;
            events[index].truncate(half);
        }
    }
    let last = match fault {
        Fault::Closed => vec![Step::Cut],
        Fault::Ended => vec![end()],
        Fault::Error => vec![part(&events::error(api)), end()],
        Fault::ErrorInChunk => vec![
            part(&(events.pop().unwrap_or_default() + &events::error(api))),
            end(),
        ],
        Fault::Refusal(refusal) => vec![part(&refusal.event(api, events.len())), end()],
        Fault::RefusalInChunk(refusal) => {
            let error = refusal.event(api, events.len());
            vec![part(&(events.pop().unwrap_or_default() + &error)), end()]
        }
        Fault::NodeDies => vec![Step::Hang],
    };
    let mut steps = vec![if api.is_ollama() {
        Step::Say(LINES.into())
    } else {
        stream()
    }];
    steps.extend(events.iter().map(|event| part(event)));
    // On a paused clock, the client has all of that before the fault.
    steps.push(Step::Wait(Duration::from_millis(20)));
    steps.extend(last);
    steps
}

/// How many tokens of the known text these are. `None` if it is another text.
fn count_tokens(text: &str) -> Option<usize> {
    (0..=TEXT.len()).find(|count| TEXT[..*count].concat() == text)
}

fn text_of(content: &Value) -> String {
    match content {
        Value::Array(parts) => parts.iter().map(|part| text_of(&part["text"])).collect(),
        Value::Object(_) => text_of(&content["prompt_string"]),
        _ => content.as_str().unwrap_or_default().to_owned(),
    }
}
