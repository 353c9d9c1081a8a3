//! What administrators ask of a node: to drain, to forget another node, or to change its log level.

use serde::{Deserialize, Serialize};

/// `POST /v1/mesh/forget`: takes a node that is dead, has left or is asleep off the lists of all nodes. For administrators.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ForgetRequest {
    /// The id of the dead member. For a member that is forgotten already, its name is accepted too.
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
    /// Whether its user needs the machine now: answers go on at other nodes, and the models leave the memory. Without
    /// `drain`: whether its user gives it back, which does not end a drain that persists.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub now: bool,
    /// Whether the drain outlasts restarts of the node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub persist: bool,
}

/// The response to [`DrainRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Drained {
    /// The name of the node.
    pub name: String,
    /// Whether it is drained now.
    pub drain: bool,
    /// Whether that outlasts restarts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub persist: bool,
    /// The requests that it is still running.
    pub active_requests: u32,
}

/// `POST /v1/mesh/confirm-drain`: a node that is about to leave asks a member whether requests may still come from it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DrainQuestion {
    /// The id of the node that asks.
    pub node_id: String,
}

/// The response to [`DrainQuestion`].
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DrainConfirmation {
    /// Whether the member has no request in flight to that node, and no longer chooses it.
    pub confirmed: bool,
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
