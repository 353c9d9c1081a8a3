//! The state of the node that responds.

use super::{MeshStatus, Problem, Withheld, grouped};
use crate::text::one_line;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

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
    /// The model providers of this node.
    #[serde(default)]
    pub providers: Vec<ProviderStatus>,
    /// The lists of prompts that are not finished, on all nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub batches: Vec<BatchStatus>,
    /// All problems and notes, as `mesh status` and the dashboard show them.
    #[serde(default)]
    pub problems: Vec<Problem>,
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

impl SystemStatus {
    /// Whether the node is in a mesh, and has a key.
    pub fn has_mesh_key(&self) -> bool {
        let mut members = self.mesh.iter().flat_map(|mesh| &mesh.members);
        members.any(|member| member.here && !member.keys.is_empty())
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
    /// Whether that failure is over, and the provider gets requests again. Absent if it is not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub trouble_is_past: bool,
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
    /// The absolute path of its configuration file, or `built-in profile NAME`.
    // Optional, because `doctor` must read the status of an unsupported daemon in order to name it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings_source: Option<String>,
    /// Whether a container generates that file at each start, so that edits are lost. Absent if it does not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub settings_generated: bool,
    /// Says that this source hides the file that `--invite` or `--join` wrote. Absent if it does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings_note: Option<String>,
    /// Says that it listens on loopback, and how to admit other machines. Absent if it listens on the network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loopback_note: Option<String>,
    /// The folder of its agent files. Absent without the service `agents`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agents_dir: Option<String>,
    /// The sessions whose history it keeps.
    #[serde(default)]
    pub sessions: SessionStatus,
    /// Its clock, in unix seconds.
    // Optional as `settings_source` is. With a default, `doctor` would report a wrong clock.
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

impl NodeStatus {
    /// Says where the node has its settings and its agents. `None` if it does not report that.
    pub fn describe_sources(&self) -> Option<String> {
        let source = self.settings_source.as_ref()?;
        Some(match &self.agents_dir {
            Some(folder) => format!("{source}; agents in {folder}"),
            None => source.clone(),
        })
    }

    /// The same as the line that the programs print, and that the manual refers to.
    pub fn settings_line(&self) -> Option<String> {
        Some(format!("Settings  {}", one_line(&self.describe_sources()?)))
    }

    /// Warns against edits of a generated file.
    pub fn generated_file_note(&self) -> Option<&'static str> {
        self.settings_generated
            .then_some("the file is generated at each start, so edits are lost: mount your own")
    }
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
