//! The list of agents, their runs, and the messages of channels.

use super::states::BatchState;
use super::states::MemberState;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// An agent that a node has but cannot run now, or whose file it does not use.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "Problem"))]
pub struct Withheld {
    /// The name of the agent.
    pub name: String,
    /// The cause. It begins with the path of the file if that has an error.
    pub reason: String,
}

/// `GET /v1/agents`
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AgentList {
    /// The agents of all nodes, sorted by name.
    pub agents: Vec<AgentStatus>,
    /// The agents that the responding node has but cannot run now.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub withheld: Vec<Withheld>,
    /// The agent files that the responding node does not use, because they have an error.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rejected_files: Vec<Withheld>,
    /// The agents that other nodes have but cannot run now.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unavailable: Vec<UnavailableAgent>,
}

/// An agent that a node has but cannot run now.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct UnavailableAgent {
    /// The name of the agent.
    pub name: String,
    /// The name of the node.
    pub node: String,
    /// Why.
    pub reason: String,
}

/// `GET /v1/agents/{name}`, and one item of `GET /v1/agents`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AgentStatus {
    /// Its name.
    pub name: String,
    /// What it is for. Absent if its file does not say so, or no node that hosts it was asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// Whether it may run twice for one request, by the nodes that say so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub idempotent: bool,
    /// Whether a request that is repeated with its `Idempotency-Key` takes effect once, likewise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub idempotency_key: bool,
    /// The nodes that host it, dead ones included.
    #[serde(default)]
    pub nodes: Vec<Carrier>,
}

/// A node that hosts an agent.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "AgentHost"))]
pub struct Carrier {
    /// Its id. Empty for a static peer.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub node_id: String,
    /// Its name.
    pub name: String,
    /// Its URL.
    pub url: String,
    /// `alive`, `suspect` or `dead`.
    pub status: MemberState,
    /// How many requests for the agent it is running. Absent if that is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub active_requests: Option<u32>,
}

/// `POST /v1/agents/{name}/run`
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RunRequest {
    /// The question or task for the agent.
    #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Query"))]
    pub query: String,
    /// The session that this run continues. A new one if it is absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session_id: Option<String>,
    /// More information for the agent, as any JSON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<Value>"))]
    pub context: Option<Box<serde_json::value::RawValue>>,
    /// Whether the response is a stream of server-sent events.
    #[serde(default)]
    pub stream: bool,
}

/// The response to `POST /v1/channels/{name}` if the answer is sent to a callback.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Accepted {
    /// The id of the message. The callback gets it with the answer.
    pub message_id: String,
}

/// The request to the callback of a channel.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ChannelAnswer {
    /// The name of the channel.
    pub channel: String,
    /// The id from [`Accepted`]. For a chat service, the id that the service gave the message. It stays the same if an answer is
    /// delivered twice.
    pub message_id: String,
    /// Where the answer belongs, if the message is from a chat service: fields for the request that sends it there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reply_to: Option<Value>,
    /// The HTTP status of the run: 200 or an error.
    pub status: u16,
    /// The response of the agent, or an error with `detail`.
    pub body: Value,
}

/// A background run. Once it is `completed`, the object also has the fields of the agent's response, such as `answer`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RunState {
    /// The id for `/v1/runs/{id}`.
    pub id: String,
    /// `in_progress`, `completed`, `failed` or `cancelled`.
    pub status: BatchState,
    /// Why it has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

/// The tokens that a run used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Usage {
    /// Tokens of the input.
    pub prompt_tokens: u64,
    /// Tokens of the output.
    pub completion_tokens: u64,
    /// The sum of both.
    pub total_tokens: u64,
}
