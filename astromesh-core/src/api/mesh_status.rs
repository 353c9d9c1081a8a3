//! The mesh and its members, as the node that responds sees them.

use super::states::{MemberState, RoutingState, SeedState};
use super::{HealthSummary, Withheld};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The mesh as the responding node sees it.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MeshStatus {
    /// The name of the mesh, or several with commas between.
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
    /// The times that all nodes should have in common.
    // Optional, because `doctor` must read the status of an unsupported daemon in order to name it.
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
    /// The names of the alive members that cannot write some of their data to their disks. A restart would lose that data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cannot_store: Vec<String>,
    /// The batches of the responding node that lack a copy or another machine.
    #[serde(default)]
    pub batch_replicas: BatchReplicas,
    /// The health of the agents and models.
    // `None` in the status of the membership alone, to which the node adds the health.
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
    pub status: MemberState,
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
    pub status: SeedState,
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
    pub status: MemberState,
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
    /// How many requests the node is running. A node without agents and model servers counts the requests that it forwards or queues. Only the
    /// response to `GET /v1/system/status?recent` has this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_flight_requests: Option<u32>,
    /// The same in the last ten minutes: the most in each ten seconds, the latest last. Only in the response to
    /// `GET /v1/system/status?recent`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recent_requests: Vec<u32>,
    /// How many requests are queued on the node for a slot of any node. It is only set in responses that have `recent_requests`.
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
    /// When its status will change: `becomes dead in 9s`, or `forgotten in 40s` for its move from `members` to `departed`. Absent if it is alive.
    pub next: Option<String>,
}

/// Whether a node forwards requests to a member.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RoutingStatus {
    /// `healthy` or `ejected`. An ejected member only gets a few requests that test whether it is healthy again.
    pub state: RoutingState,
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
    /// Whether it is still ejected only because no request has tested it for a minute. That is no problem.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub untested: bool,
    /// The number of failed requests to it.
    pub failures: u64,
    /// How many recent requests failed, and why. Absent if it is ejected, if there were not several failures, or none in the last minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing: Option<String>,
}
