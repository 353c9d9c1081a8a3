//! The list of models.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::cmp::{Ordering, Reverse};
use std::collections::BTreeSet;

/// What the name of an agent begins with, where it is listed or called as a model.
pub const AGENT_PREFIX: &str = "agent/";

/// `GET /v1/models`, in a format that the clients of both OpenAI and Anthropic accept.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ModelList {
    /// `list`
    pub object: String,
    /// The models, sorted by id, without duplicates.
    pub data: Vec<Model>,
    /// Always `false`: the list has one page.
    pub has_more: bool,
    /// The id of the first model. `None` if the list is empty.
    pub first_id: Option<String>,
    /// The id of the last model.
    pub last_id: Option<String>,
    /// Models whose names begin with one of these are available too, but not listed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub prefixes: Vec<String>,
    /// Models that must be loaded before they answer, as far as is known.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unloaded: BTreeSet<String>,
    /// Models that only machines have which are asleep. A request for one wakes its machine.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub asleep: BTreeSet<String>,
    /// Whether models may be missing, because a node or provider did not respond or does not list its models.
    #[serde(default)]
    pub incomplete: bool,
}

/// `GET /v1/models/{id}`, and one item of [`ModelList`].
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Model {
    /// The name of the model in requests.
    pub id: String,
    /// `model`, for OpenAI's clients.
    pub object: String,
    /// `model`, for Anthropic's clients.
    #[serde(rename = "type")]
    pub kind: String,
    /// The creation time in unix seconds. 0 if it is unknown.
    pub created: i64,
    /// The creation time in the format of RFC 3339.
    pub created_at: String,
    /// The owner that the provider reports, else the name of the provider.
    pub owned_by: String,
    /// The name for people.
    pub display_name: String,
    /// `active`, for Anthropic's clients, unless the provider reports `deprecated` or `retired`.
    #[serde(default = "active")]
    pub lifecycle: String,
    /// The hash of its files, as an Ollama server reports it: 64 hexadecimal digits. Absent for other servers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// The size of its files in bytes, likewise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// What else its server says of it, such as the longest prompt: each server has fields of its own.
    #[serde(flatten)]
    pub more: Map<String, Value>,
}

fn active() -> String {
    "active".to_owned()
}

impl Model {
    /// What it can do beside answering texts, as its server names it: `tools`, `vision`. Empty if the server does not say it.
    pub fn abilities(&self) -> impl Iterator<Item = &str> {
        let abilities = self.more.get("capabilities").and_then(Value::as_array);
        let names = abilities.into_iter().flatten().filter_map(Value::as_str);
        names.filter(|name| !matches!(*name, "completion" | "text"))
    }

    /// The further names under which its server takes requests for it.
    pub fn aliases(&self) -> impl Iterator<Item = &str> {
        let aliases = self.more.get("aliases").and_then(Value::as_array);
        aliases.into_iter().flatten().filter_map(Value::as_str)
    }

    /// The most tokens of a conversation, if its server says it.
    pub fn window(&self) -> Option<u64> {
        // llama.cpp has it among its other numbers.
        let own = [
            "max_model_len",
            "context_length",
            "context_window",
            "max_context_length",
        ];
        let own = own.iter().find_map(|name| self.more.get(*name)?.as_u64());
        own.or_else(|| self.more.get("meta")?.get("n_ctx")?.as_u64())
    }
}

impl ModelList {
    /// Makes a list of these models, in the order of their ids. Of several with one id, it has that with the largest context window,
    /// because long prompts go there. The order of `data` does not matter, so all nodes list the same.
    pub fn of(mut data: Vec<Model>) -> Self {
        let told = |model: &Model| Reverse((model.window(), model.more.len()));
        let text = |model: &Model| serde_json::to_string(model).ok();
        data.sort_by(|a, b| {
            (a.id.cmp(&b.id))
                .then_with(|| told(a).cmp(&told(b)))
                .then_with(|| {
                    if a == b {
                        Ordering::Equal
                    } else {
                        text(a).cmp(&text(b))
                    }
                })
        });
        data.dedup_by(|a, b| a.id == b.id);
        let mut list = Self {
            object: "list".to_owned(),
            has_more: false,
            first_id: None,
            last_id: None,
            prefixes: Vec::new(),
            unloaded: BTreeSet::new(),
            asleep: BTreeSet::new(),
            incomplete: false,
            data,
        };
        list.put_echo_last();
        list
    }

    /// Call this after models were added. A program that expects a single server takes the first one, which must be a real one.
    pub fn put_echo_last(&mut self) {
        self.data.sort_by_key(|model| match model.id.as_str() {
            "echo" => 2,
            "agent/echo" => 1,
            _ => 0,
        });
        self.first_id = self.data.first().map(|model| model.id.clone());
        self.last_id = self.data.last().map(|model| model.id.clone());
    }
}
