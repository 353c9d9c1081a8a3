//! Bodies for which the node has no public type: it reads only some of their fields, or they belong to another API or to `maia`.
//!
//! `real_node` compares the responses among them with what a node sends.

use astromesh_core::api::{self, ErrorMessage};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// An error of the node itself.
#[derive(Deserialize, Serialize, JsonSchema)]
pub(super) struct Error {
    #[serde(flatten)]
    trouble: api::Trouble,
    /// Only in errors that clients of model APIs may get, such as those for a missing token or an unknown path.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<ErrorMessage>,
    /// `true` if the run has failed after it may have acted, so that a repetition may do harm. Absent otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    may_have_acted: Option<bool>,
    /// The session of such a run, if a model with tools has run it. It has the finished tool calls.
    #[serde(skip_serializing_if = "Option::is_none")]
    session_id: Option<String>,
    /// The tool calls and other steps of such a run, in order.
    #[serde(skip_serializing_if = "Option::is_none")]
    steps: Option<Vec<Value>>,
}

/// An error in the format of OpenAI.
#[derive(Deserialize, Serialize, JsonSchema)]
pub(super) struct OpenAiError {
    error: OpenAiErrorDetail,
}

#[derive(Deserialize, Serialize, JsonSchema)]
struct OpenAiErrorDetail {
    /// The cause, and what to do about it.
    message: String,
    /// The kind of error, such as `invalid_request_error`.
    r#type: String,
    /// The invalid field of the request.
    param: Option<String>,
    /// `model_not_found` if no server has the model.
    code: Option<String>,
}

/// An error in the format of Anthropic.
#[derive(Deserialize, Serialize, JsonSchema)]
pub(super) struct AnthropicError {
    /// `error`
    r#type: String,
    error: AnthropicErrorDetail,
}

#[derive(Deserialize, Serialize, JsonSchema)]
struct AnthropicErrorDetail {
    /// The kind of error, such as `not_found_error`.
    r#type: String,
    /// The cause, and what to do about it.
    message: String,
}

/// An error in the format of Ollama.
#[derive(Deserialize, Serialize, JsonSchema)]
pub(super) struct OllamaError {
    /// The cause, and what to do about it.
    error: String,
}

/// An error in the format of JSON-RPC.
#[derive(Deserialize, Serialize, JsonSchema)]
pub(super) struct JsonRpcError {
    /// `2.0`
    jsonrpc: String,
    /// The id of the request, if it could be read.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    id: Value,
    /// `code` and `message`.
    error: Map<String, Value>,
}

/// The request for a run of an agent. An agent with its own server also gets all other fields.
#[derive(Serialize, JsonSchema)]
pub(super) struct RunRequest {
    #[serde(flatten)]
    request: api::RunRequest,
    /// Whether the response is a `RunState` at once, and the client fetches the answer later. It has no effect together with `stream`,
    /// or if the body has more than 1 MiB.
    #[serde(default)]
    background: bool,
    /// The format of the answer, as in Chat Completions. Only agents that are a model with tools follow it.
    response_format: Option<Map<String, Value>>,
}

/// A background run. Once it is `completed` or `failed`, it has the fields of the agent's response.
#[derive(Serialize, JsonSchema)]
pub(super) struct RunState {
    #[serde(flatten)]
    state: api::RunState,
    /// `true` if the run has failed after it may have acted, so that a repetition may do harm. Absent otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    may_have_acted: Option<bool>,
    /// The answer of the agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    answer: Option<String>,
    /// Why the answer is incomplete: `length` or `content_filter`. Absent if it is complete.
    #[serde(skip_serializing_if = "Option::is_none")]
    finish_reason: Option<String>,
    /// The session. Send it with the next request to continue.
    #[serde(skip_serializing_if = "Option::is_none")]
    session_id: Option<String>,
    /// The model that was used.
    #[serde(skip_serializing_if = "Option::is_none")]
    model: Option<String>,
    /// The tokens that were used.
    #[serde(skip_serializing_if = "Option::is_none")]
    usage: Option<api::Usage>,
    /// The tool calls and other steps of the run, in order.
    #[serde(skip_serializing_if = "Option::is_none")]
    steps: Option<Vec<Value>>,
    /// The name of the node that ran it.
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
}

/// A request for a model. These are the fields by which a node routes it. The others are those of the API, and go to the model server.
#[derive(Serialize, JsonSchema)]
pub(super) struct ModelRequest {
    /// The name of a model on any node, or an alias. In Chat Completions, `agent/NAME` runs an agent.
    model: Option<String>,
    /// Names the conversation, for session affinity.
    session_id: Option<String>,
    /// The same, under OpenAI's name.
    prompt_cache_key: Option<String>,
}

/// A form with files for a model. The other parts are those of the API, and go to the model server.
#[derive(Serialize, JsonSchema)]
pub(super) struct ModelForm {
    /// The name of a model on any node, or an alias.
    model: Option<String>,
}

/// Names the client whose data all nodes delete.
#[derive(Serialize, JsonSchema)]
pub(super) struct ClientDeletion {
    /// The name of the client, as the usage shows it.
    client: String,
}

/// Names the node that is to leave or to join.
#[derive(Serialize, JsonSchema)]
pub(super) struct Subject {
    /// `self` for the node that gets the request. Between nodes, the id of a member.
    node_id: String,
}

/// The member list, in the format of the daemon that preceded Maia (release 0.40).
#[derive(Deserialize, Serialize, JsonSchema)]
pub(super) struct MeshState {
    /// The verified members that are alive, suspect or dead.
    nodes: Vec<Record>,
    /// The id of the leader. `null` if there is none.
    leader_id: Option<String>,
    /// A counter of the responding node, for nodes of release 0.40.
    version: u64,
}

/// What a member publishes about itself.
#[derive(Deserialize, Serialize, JsonSchema)]
struct Record {
    /// Its id, which is new at every start.
    node_id: String,
    /// Its name.
    name: String,
    /// The URL that it advertises.
    url: String,
    /// Its services.
    services: Vec<String>,
    /// The agents that it hosts.
    agents: Vec<String>,
    load: Load,
    /// Whether it is the leader, as the responding node sees it.
    leader: bool,
    /// Its incarnation, in unix seconds.
    joined_at: f64,
    /// Its heartbeat, in unix seconds.
    last_heartbeat: f64,
    /// `alive`, `suspect` or `dead`, as the responding node sees it.
    status: String,
    /// The fields that release 0.40 does not have.
    #[serde(skip_serializing_if = "Option::is_none")]
    ext: Option<Map<String, Value>>,
}

/// The load of a member.
#[derive(Deserialize, Serialize, JsonSchema)]
struct Load {
    /// CPU usage of its machine in percent.
    cpu_percent: f64,
    /// Memory usage of its machine in percent.
    memory_percent: f64,
    /// Requests that it is running.
    active_requests: u32,
}
