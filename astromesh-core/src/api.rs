//! The JSON bodies and headers of the HTTP API, shared by the daemon, the command line and the tests.
//!
//! The bodies of messages between nodes are in `maia::wire`.

mod copies;
mod deletion;
mod health;
mod model_name;
mod removal;
mod run_answer;
mod servers;
mod sleep;
mod slots;
mod usage;

pub use copies::{PullProgress, PullRequest, model_copies, single_copies, size};
pub use deletion::{DataToDelete, DeletionReceipt, DeletionRequest, NodeDeletion};
pub use health::{
    HealthSummary, Latency, MeshHealth, QueuedRequests, ReplicaError, ReplicaHealth, ReplicaReport,
    ReplicaState, ServiceHealth, ServiceKind, ServiceState, StateCounts, Traffic,
};
pub use model_name::is_same_model;
pub use removal::{KeyChange, RemainingMachine, Removal, RemovalRequest};
pub use run_answer::{RunAnswer, incomplete_reason};
pub use servers::{
    AgentServer, ModelServer, ModelStorage, NodeServers, PauseScope, ServerList, ServerOfModel,
    WantedLists, running,
};
pub use sleep::{SleepAnswer, SleepRequest, WakeRequest};
pub use slots::{PromptQuote, QuoteRequest, SlotGrant, SlotReservation, SlotTarget, WantedModel};
pub use usage::{NodeUsage, UsageList, UsageRow, grouped};

use hyper::header::HeaderName;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Response header: the name of the node that received the request, percent-encoded.
pub const NODE_HEADER: HeaderName = HeaderName::from_static("x-astromesh-node");
/// Response header: the name of the node that ran the request, percent-encoded.
pub const ROUTED_TO_HEADER: HeaderName = HeaderName::from_static("x-astromesh-routed-to");
/// Request header of `astromeshctl`, and of nodes without a mesh: shows that the request does not come from a web page.
/// Browsers do not let pages set headers that begin with `Sec-`.
pub const CLIENT_HEADER: HeaderName = HeaderName::from_static("sec-astromesh-client");

/// Request header: the same for each attempt at one request. A server that knows it repeats the first answer instead of acting
/// again.
pub const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// Request and response header: the id of the request in the logs of all nodes and agents.
pub const REQUEST_ID_HEADER: HeaderName = HeaderName::from_static("x-request-id");
/// Request header between nodes: how often the request was forwarded.
pub const HOPS_HEADER: HeaderName = HeaderName::from_static("x-astromesh-hops");
/// Request header of agents: how many runs of agents led to this request, each called by the one before. A server that runs an
/// agent sends it back with its own requests to the mesh.
pub const DEPTH_HEADER: HeaderName = HeaderName::from_static("x-astromesh-depth");
/// Response header between nodes: how many requests the responding node is running.
pub const ACTIVE_HEADER: HeaderName = HeaderName::from_static("x-astromesh-active");
/// Response header between nodes: `true` if the request may run twice. Earlier releases learn it only from this.
pub const IDEMPOTENT_HEADER: HeaderName = HeaderName::from_static("x-astromesh-idempotent");
/// Request header between nodes: `if-free` if the request may not wait for a slot, or the number of a [`SlotGrant`]. Response header:
/// `declined` if no slot was free.
pub const SLOT_HEADER: HeaderName = HeaderName::from_static("x-astromesh-slot");
/// Response header: how many nodes were tried.
pub const ATTEMPTS_HEADER: HeaderName = HeaderName::from_static("x-astromesh-attempts");
/// Response header: the time in the router in milliseconds, without waiting for the node that ran the request.
pub const OVERHEAD_HEADER: HeaderName = HeaderName::from_static("x-astromesh-overhead-ms");
/// In an error that the server of an agent sent: its URL.
pub const AGENT_SERVER_HEADER: HeaderName = HeaderName::from_static("x-astromesh-agent-server");
/// In a request for a model: the only provider that may be used. In its response: the provider that was used.
pub const PROVIDER_HEADER: HeaderName = HeaderName::from_static("x-astromesh-provider");
/// Request header between nodes: how the best server in the mesh lists the model, `listed`, `variant` or `unlisted`. Servers that list it
/// worse may not answer.
pub const MATCH_HEADER: HeaderName = HeaderName::from_static("x-astromesh-match");
/// Request header between nodes: the digest of the model that is to answer, if servers have several under its name.
pub const DIGEST_HEADER: HeaderName = HeaderName::from_static("x-astromesh-digest");
/// Request header between nodes: the client has about this number of tokens of the answer, and needs only the rest. Response header: the
/// server has not seen the spaces at the end of the beginning.
pub const CONTINUES_HEADER: HeaderName = HeaderName::from_static("x-astromesh-continues");
/// Response header between nodes: how many tokens of the answer the client has, as the server of the rest counts them.
pub const TOKENS_BEFORE_HEADER: HeaderName = HeaderName::from_static("x-astromesh-tokens-before");
/// Request and response header between nodes: how many model servers have broken off when they got this request.
pub const BROKEN_HEADER: HeaderName = HeaderName::from_static("x-astromesh-broken");
/// Response header of a 503: a model server has answered this request with 500 or broken off, so the request may be the reason.
pub const SERVER_ERROR_HEADER: HeaderName = HeaderName::from_static("x-astromesh-server-error");
/// Response header: the name of the node whose provider ran the model, percent-encoded.
pub const INFERENCE_NODE_HEADER: HeaderName = HeaderName::from_static("x-astromesh-inference-node");

/// Response header: how long the request waited in queues before it was run, in milliseconds. Absent if it did not.
pub const QUEUE_HEADER: HeaderName = HeaderName::from_static("x-astromesh-queue-ms");

/// Request header: the client wants to know why a node was chosen. The response header of the same name contains the
/// [`ChoiceReason`]s as a JSON list, percent-encoded.
pub const EXPLAIN_HEADER: HeaderName = HeaderName::from_static("x-astromesh-explain");

/// Why a node was chosen for an attempt at a request.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ChoiceReason {
    /// The name of the node.
    pub node: String,
    /// Why it was chosen.
    pub reason: String,
    /// The nodes that can run the request, the chosen one first.
    pub candidates: Vec<CandidateStatus>,
    /// How the attempt ended, such as `not_sent` or `unavailable`: the label `result` of the metric `astromesh_attempts_total`. Absent
    /// if its answer has begun.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<String>,
    /// The same for people, with what the node has said.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

/// A node that can run a request, at the moment of the choice.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CandidateStatus {
    /// Its name.
    pub name: String,
    /// `healthy`, `connecting` (a connection opens slowly), `full`, `half-open`, `ejected`, `unreachable`, `suspect`, `dead` or
    /// `unverified`.
    pub state: String,
    /// Its requests in flight.
    pub requests: u32,
}

/// The body of every error response.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Trouble {
    /// The cause, and what to do about it.
    pub detail: String,
}

/// An error for clients of any API. Those of model APIs only show `error.message`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CommonError {
    /// The cause, and what to do about it.
    pub detail: String,
    /// The same for clients of OpenAI and Anthropic.
    pub error: ErrorMessage,
}

/// The part of an error that clients of OpenAI and Anthropic show.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ErrorMessage {
    /// The same text as `detail`.
    pub message: String,
}

/// The response to a call that has nothing to report but its success.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Done {
    /// `ok`
    pub status: String,
}

impl Default for Done {
    fn default() -> Self {
        let status = "ok".to_owned();
        Self { status }
    }
}

/// `GET /v1/health`
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HealthReport {
    /// `healthy`
    pub status: String,
    /// The version of the daemon.
    pub version: String,
    /// Seconds since the daemon started.
    pub uptime_seconds: f64,
}

/// `GET /readyz`
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Readiness {
    /// Whether the node accepts traffic. True if all conditions are.
    pub ready: bool,
    /// `ready`, `joining`, `draining` or `left`.
    pub status: String,
    /// The conditions of readiness.
    pub conditions: Vec<Condition>,
}

/// One condition of readiness.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Condition {
    /// `mesh` or `traffic`.
    pub name: String,
    /// Whether the condition is met.
    pub ok: bool,
    /// The current state; if the condition is not met, the cause, such as the seeds that failed.
    pub detail: String,
}

/// `GET /v1/system/status`: the state of a node, and of the mesh as this node sees it.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SystemStatus {
    /// The node that responds.
    pub node: NodeStatus,
    /// Its requests.
    pub requests: RequestStatus,
    /// The mesh. `None` if this node has none.
    pub mesh: Option<MeshStatus>,
    /// The static peers. Empty if there is a mesh.
    pub peers: Vec<PeerStatus>,
    /// The model providers of this node. Older versions do not send them.
    #[serde(default)]
    pub providers: Vec<ProviderStatus>,
    /// The lists of prompts that are not finished, on all nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub batches: Vec<BatchStatus>,
}

/// A list of prompts that is not finished.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct BatchStatus {
    /// Who has handed it in.
    pub client: String,
    /// How many prompts it has.
    pub total: u32,
    /// How many have an answer.
    pub completed: u32,
    /// How many have failed.
    pub failed: u32,
}

impl BatchStatus {
    /// How many prompts have no answer yet.
    pub fn left(&self) -> u32 {
        let done = self.completed.saturating_add(self.failed);
        self.total.saturating_sub(done)
    }
}

impl fmt::Display for BatchStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers = [self.completed, self.failed, self.left()];
        let [completed, failed, left] = numbers.map(|number| grouped(number.into()));
        write!(f, "{completed} prompts done, {failed} failed, {left} left")
    }
}

/// A model provider.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ProviderStatus {
    /// Its name in the settings of the node.
    pub name: String,
    /// `openai`, `anthropic` or `ollama`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Its base URL.
    pub url: String,
    /// The port of its machine where the node has found it, if it is in no settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub found_on_port: Option<u16>,
    /// The number of models that it is known to have.
    pub models: usize,
    /// The error of the last request to it, if that failed.
    pub trouble: Option<String>,
    /// How many requests it gets at once, if neither the settings nor the server says it, and several clients use it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assumed_parallel: Option<usize>,
    /// Requests by outcome: `answered`, `refused`, `lacks_model`, `lacks_api`, `rate_limited`, `failed`.
    pub requests: BTreeMap<String, u64>,
}

/// The node that responds.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeStatus {
    /// Its name.
    pub name: String,
    /// `full`, `gateway`, `worker`, `inference`, or `custom`.
    pub role: String,
    /// The URL that it advertises to other nodes.
    pub url: String,
    /// The version of the daemon.
    pub version: String,
    /// Seconds since the daemon started.
    pub uptime_seconds: f64,
    /// The services that are on.
    pub services: Vec<String>,
    /// The agents that it hosts.
    pub agents: Vec<String>,
    /// The agents that it has but cannot run now.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub withheld: Vec<Withheld>,
    /// The agent files that it does not use, because they have an error.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rejected_files: Vec<Withheld>,
    /// The folder of its agent files. Absent without the service `agents`, and in older releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agents_dir: Option<String>,
    /// The sessions whose history it keeps.
    #[serde(default)]
    pub sessions: SessionStatus,
    /// Its clock, in unix seconds. Absent in older releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<f64>,
    /// Its warnings about the present settings, such as ignored ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The settings that have changed since it started, and take effect when it starts again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub needs_restart: Vec<String>,
    /// When its certificate for HTTPS ends, in unix seconds. Absent without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_ends: Option<u64>,
    /// Clients that have used a token of a key that is being replaced.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outdated_tokens: Vec<OutdatedToken>,
}

/// A client whose token is signed with a key that is being replaced.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct OutdatedToken {
    /// The name of the client.
    pub client: String,
    /// The id of the key.
    pub key: String,
    /// Time since the last request with the token.
    pub unused_seconds: f64,
}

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

/// The sessions whose history a node keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SessionStatus {
    /// The number of sessions.
    pub kept: usize,
    /// The size of their histories in memory.
    pub bytes: usize,
    /// Runs that continued a session whose history was lost.
    #[serde(default)]
    pub lost: u64,
}

/// The requests of the node that responds.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RequestStatus {
    /// Requests that this node is running.
    pub active: u32,
    /// Requests in flight from this node to others.
    pub forwarded: u32,
    /// Finished requests by outcome: `local`, `forwarded`, `unavailable`, …
    pub total: BTreeMap<String, u64>,
    /// Rejected requests by the name of the limit in `spec.limits`. Also counts invalid agent files (`agent_files`) and
    /// channel messages with a wrong signature (`signatures`).
    #[serde(default)]
    pub turned_away: BTreeMap<String, u64>,
}

/// The mesh as the responding node sees it.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MeshStatus {
    /// The name of the mesh, or several with commas between. Empty if an older release responds.
    #[serde(default)]
    pub name: String,
    /// The id of the responding node.
    pub node_id: String,
    /// Whether it has joined the mesh.
    pub joined: bool,
    /// Whether it has left the mesh.
    pub left: bool,
    /// Whether it is draining: it finishes its requests and accepts no new ones.
    pub draining: bool,
    /// The leader, if there is one.
    pub leader: Option<LeaderStatus>,
    /// Its seeds.
    pub seeds: Vec<SeedStatus>,
    /// The members, including the responding node, and dead members until they are removed from the list. Members that left
    /// and unverified nodes are not included.
    pub members: Vec<MemberStatus>,
    /// Rejected gossip requests and records, and failed exchanges, by name.
    pub counters: BTreeMap<String, u64>,
    /// Nodes that tried to join, but that the responding node cannot reach. They are not members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<UnreachableNode>,
    /// Whether no other member has called the responding node lately, although some are alive. A firewall may block its
    /// port.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unreached: bool,
    /// Whether the responding node has its seeds and its key from an operator's configuration, and not from a join code.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub configured: bool,
    /// Why the answering node sees no other one, if their addresses are the cause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// Members whose times under `spec.mesh` do not go together with those of the responding node, each as a sentence.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub clashes: Vec<String>,
    /// Where `spec.mesh.expected_nodes` does not fit the mesh.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub quorum_problems: Vec<QuorumProblem>,
    /// Nodes that left or died within the last day and are no members any more, the last one first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub departed: Vec<DepartedNode>,
    /// The times that all nodes should have in common. Absent in older releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub times: Option<MeshTimes>,
    /// The answers of the last ten minutes that the responding node had another model server finish.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub continued: Vec<ContinuedAnswers>,
    /// The answers of the last ten minutes that broke off at the responding node, and that nobody finished.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<LostAnswers>,
    /// The models that only one of several machines has, by the names of the machines.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub single_copies: BTreeMap<String, Vec<String>>,
    /// The batches of the responding node that lack a replica or another machine.
    #[serde(default)]
    pub batch_replicas: BatchReplicas,
    /// The health of the agents and models. Absent in older releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthSummary>,
}

/// The replication of batches on one node. Files and background requests count as batches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct BatchReplicas {
    /// How many batches no other member has.
    pub only_here: u64,
    /// How many batches the node is copying from other members.
    pub copying: u64,
    /// How many requests wait for a second machine, because they were running at two crashes.
    pub held_requests: u64,
}

/// Answers whose model server broke off, and which another one finished.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ContinuedAnswers {
    /// The node and the name of the server that broke off, as `worker-1/ollama`.
    pub from: String,
    /// Those of the one that went on.
    pub to: String,
    /// How many there were.
    pub count: u64,
    /// Seconds since the last one.
    pub since_seconds: f64,
}

/// Answers whose model server broke off, and which no other one finished.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LostAnswers {
    /// The node and the name of the server that broke off, as `worker-1/ollama`.
    pub from: String,
    /// Why no other server finished the last one.
    pub reason: String,
    /// How many there were.
    pub count: u64,
    /// Seconds since the last one.
    pub since_seconds: f64,
}

/// Settings under `spec.mesh`, in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MeshTimes {
    /// The time between two gossip rounds.
    pub gossip_interval: f64,
    /// The silence after which a member is suspect.
    pub failure_timeout: f64,
    /// The silence after which it is dead.
    pub dead_timeout: f64,
}

/// A node that left or died.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DepartedNode {
    /// Its id.
    pub node_id: String,
    /// Its name.
    pub name: String,
    /// The address that it had.
    pub url: String,
    /// Its role, if it reported one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// The release of the daemon there, likewise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// `left`, `dead`, or `asleep`.
    pub status: String,
    /// How long ago that was.
    pub since_seconds: f64,
    /// The reason of the operator who drained it before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// Why a node is drained.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DrainStatus {
    /// The reason of the operator; empty if there is none.
    pub reason: String,
    /// How long it has been drained.
    pub since_seconds: f64,
}

/// A node that tried to join and cannot be reached.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct UnreachableNode {
    /// Its name.
    pub name: String,
    /// The URL that it advertises.
    pub url: String,
    /// The error of the last attempt.
    pub reason: String,
}

/// A disagreement between `spec.mesh.expected_nodes` and the mesh.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct QuorumProblem {
    /// `too_many_members`, `other_setting`, `no_majority`, `majority_out_of_reach` or `no_spare_member`. Later versions may add types.
    #[serde(rename = "type")]
    pub kind: String,
    /// The problem and its remedy, for people.
    pub message: String,
}

/// The leader.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LeaderStatus {
    /// Its id.
    pub node_id: String,
    /// Its name.
    pub name: String,
    /// Seconds since the responding node recognised it as the leader.
    pub since_seconds: f64,
}

/// One seed.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SeedStatus {
    /// The seed as in the settings.
    pub url: String,
    /// `trying`, `joined` or `failing`; `itself` if it resolves only to the responding node.
    pub status: String,
    /// The error, if it is failing.
    pub reason: Option<String>,
    /// The addresses that it resolves to, if there are several or it is an SRV name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
}

/// A member of the mesh.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MemberStatus {
    /// Its id.
    pub node_id: String,
    /// Its name.
    pub name: String,
    /// The URL that it advertises.
    pub url: String,
    /// `alive`, `suspect` or `dead`.
    pub status: String,
    /// Seconds since the status changed.
    pub since_seconds: f64,
    /// Seconds since its last heartbeat.
    pub silent_seconds: f64,
    /// Whether it is draining: it finishes its requests and accepts no new ones.
    pub draining: bool,
    /// Why, if an operator drained it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<DrainStatus>,
    /// Whether it is the leader.
    pub leader: bool,
    /// Whether it is the responding node.
    pub here: bool,
    /// Its services.
    pub services: Vec<String>,
    /// The agents that it hosts.
    pub agents: Vec<String>,
    /// CPU usage of its machine in percent.
    pub cpu_percent: f64,
    /// Memory usage of its machine in percent.
    pub memory_percent: f64,
    /// Requests that it is running.
    pub active_requests: u32,
    /// The same in the last ten minutes: the most in each ten seconds, the latest last. Only in the response to
    /// `GET /v1/system/status?recent`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recent_requests: Vec<u32>,
    /// How many of its requests wait until a model server has room. Only in answers that have `recent_requests`.
    #[serde(default)]
    pub queued_requests: u32,
    /// How many of them the answering node sent there.
    #[serde(default)]
    pub forwarded_requests: u32,
    /// `gateway`, `worker`, `inference`, `full` or `custom`. Absent if the member does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// The version of its daemon. Absent if the member does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The ids of the mesh keys that it accepts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<String>,
    /// Whether the responding node forwards requests to it.
    #[serde(default)]
    pub routing: RoutingStatus,
    /// Its agents and model servers that do not answer or fail, each with the reason.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub troubles: Vec<Withheld>,
    /// Why it is not alive. Absent if it is.
    pub reason: Option<String>,
    /// When its status will change: `becomes dead in 9s`, `forgotten in 40s`. Absent if it is alive.
    pub next: Option<String>,
}

/// Whether a node forwards requests to a member.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RoutingStatus {
    /// `healthy` or `ejected`. An ejected member only gets a few requests that test whether it is healthy again.
    pub state: String,
    /// Seconds since it was ejected or became healthy again. Absent if it was never ejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_seconds: Option<f64>,
    /// Why it was last ejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The kinds of requests for which it is ejected, such as `agent "coder"`; at most eight. It still gets other requests. Absent if it
    /// is healthy, or ejected as a whole.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ejected_for: Vec<String>,
    /// The number of failed requests to it.
    pub failures: u64,
    /// How many recent requests failed, and why. Absent if it is ejected, or if there were not several failures.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing: Option<String>,
}

/// One event of `GET /v1/mesh/events`: a change in the mesh, as the responding node sees it.
///
/// Fields without a value are absent.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MeshEvent {
    /// The number of the event since the daemon started. A `reset` has the id of the event before it.
    pub id: u64,
    /// The time of the event, in unix seconds.
    pub at: f64,
    /// `joined`, `suspect`, `alive` (again), `dead`, `left`, `forgotten`, `replaced`, `conflict`, `leader`, `refuted`,
    /// `quorum` (`expected_nodes` does not fit the mesh), `quorum_ok` (that problem is over),
    /// `joined_through`, `seed_failed`, `myself`, `ejected`, `readmitted`, `drained`, `undrained`, `asleep`, `awake`, `reset`, or
    /// for an agent or a model `failing`, `degraded`, `recovered`, `unavailable` and `available`. Later versions may add types.
    #[serde(rename = "type")]
    pub kind: String,
    /// A description for people. It continues after `name`: `ana` + `joined at …`.
    pub message: String,
    /// The id of the member that changed, or of the responding node if the event is about no other.
    pub node_id: String,
    /// The name of this member.
    pub name: String,
    /// The URL of the member, or the address or seed that the event is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The cause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// `suspect`, `dead`: seconds since the last heartbeat of the member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_seconds: Option<f64>,
    /// How long the previous state had lasted. `joined`: unverified. `alive`: suspect, dead or left. `left`, `replaced`: in
    /// the member list. `forgotten`: dead or left. `leader`: with the previous leader, or without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after_seconds: Option<f64>,
    /// `leader`: the id of the new leader. Absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// The id of another node. `replaced`: the new node at the address. `conflict`: the other node. `leader`: the previous
    /// leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_id: Option<String>,
    /// The agent that the event is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<String>,
    /// The model that the event is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    /// The model server that the event is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provider: Option<String>,
    /// `reset`: the current state of the mesh.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mesh: Option<Box<MeshStatus>>,
}

/// `GET /v1/mesh/history`
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct History {
    /// The events, the oldest first.
    pub events: Vec<MeshEvent>,
    /// The moment since which none is missing, in unix seconds: the answering node keeps some of those since its start.
    pub complete_since: f64,
}

/// `POST /v1/mesh/forget`: removes a dead member from the member list of this node. For administrators.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ForgetRequest {
    /// The id of the dead member.
    pub node_id: String,
}

/// The response to [`ForgetRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Forgotten {
    /// The id of the removed member.
    pub node_id: String,
    /// Its name.
    pub name: String,
}

/// `POST /v1/mesh/drain`, for administrators.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct DrainRequest {
    /// The id of the node, or `self`.
    pub node_id: String,
    /// Whether it is to accept no requests; `false` ends that.
    pub drain: bool,
    /// Why, for the other operators.
    #[serde(default)]
    pub reason: String,
    /// Whether its user needs the machine now: answers go on at other nodes, and the models leave the memory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub now: bool,
}

/// The response to [`DrainRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Drained {
    /// The name of the node.
    pub name: String,
    /// Whether it is drained now.
    pub drain: bool,
    /// The requests that it is still running.
    pub active_requests: u32,
}

/// `POST /v1/mesh/code`, for administrators.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct JoinCodeRequest {
    /// For machines with release 0.1.2.
    pub old: bool,
}

/// The response to [`JoinCodeRequest`]: other machines can join with this code.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct JoinCode {
    /// The code, for `astromeshd --join`.
    pub code: String,
    /// The same code for the other networks of the node's machine.
    pub others: Vec<String>,
    /// How long it is valid.
    pub seconds: u64,
}

/// `POST /v1/mesh/spake2`, for machines that have a code. Both sides derive a temporary key from the code and the two messages.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Spake2Request {
    /// The first letter of the code. A node may have several codes.
    pub code: String,
    /// The message of the new machine, in hexadecimal digits.
    pub message: String,
}

/// The response to [`Spake2Request`].
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Spake2Answer {
    /// The message of the node, in hexadecimal digits.
    pub message: String,
}

/// `POST /v1/mesh/invitation`, for machines that have a code.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct JoinRequest {
    /// The name of the new node.
    pub node: String,
}

/// The response to [`JoinRequest`]. It contains the key of the mesh.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct JoinAnswer {
    /// The name of the node that answers.
    pub node: String,
    /// The name of the mesh.
    pub mesh: String,
    /// The key.
    pub key: String,
    /// The addresses of members.
    pub seeds: Vec<String>,
}

/// Without the key.
impl fmt::Debug for JoinAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinAnswer({}, {:?})", self.node, self.seeds)
    }
}

/// `POST /v1/mesh/begin`, for programs on the machine of a node that nobody has configured.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct BeginRequest {
    /// The code of the mesh that the node is to join. Without one, it makes a mesh.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
}

/// The response to [`BeginRequest`]. It contains the key of the mesh. The node then starts again.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct BeginAnswer {
    /// The name of the node that gave the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The key.
    pub key: String,
}

/// Without the key.
impl fmt::Debug for BeginAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BeginAnswer({:?})", self.node)
    }
}

/// `POST /v1/system/log-level`, for administrators, and its answer.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct LogLevel {
    /// As for `--log-level`.
    pub level: String,
    /// In the answer: the level before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<String>,
}

/// A static peer.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PeerStatus {
    /// Its name in the settings of the node.
    pub name: String,
    /// Its URL.
    pub url: String,
    /// The services that it is used for. Empty: all.
    pub services: Vec<String>,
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
    pub status: String,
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
    pub status: String,
    /// Why it has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

/// The response to the deletion of a background run, a background response, a batch or a file.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Deleted {
    /// Its id.
    pub id: String,
    /// `run`, `response`, `batch` or `file`.
    pub object: String,
    /// Always `true`.
    pub deleted: bool,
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

    /// The most tokens of a conversation, if its server says it.
    pub fn window(&self) -> Option<u64> {
        // llama.cpp has it among its other numbers.
        let own = ["max_model_len", "context_length", "max_context_length"];
        let own = own.iter().find_map(|name| self.more.get(*name)?.as_u64());
        own.or_else(|| self.more.get("meta")?.get("n_ctx")?.as_u64())
    }
}

impl ModelList {
    /// Makes a list of these models. If two have the same id, the first is used.
    pub fn of(mut data: Vec<Model>) -> Self {
        data.sort_by(|a, b| a.id.cmp(&b.id));
        data.dedup_by(|a, b| a.id == b.id);
        Self {
            object: "list".to_owned(),
            has_more: false,
            first_id: data.first().map(|model| model.id.clone()),
            last_id: data.last().map(|model| model.id.clone()),
            prefixes: Vec::new(),
            unloaded: BTreeSet::new(),
            asleep: BTreeSet::new(),
            incomplete: false,
            data,
        }
    }
}
