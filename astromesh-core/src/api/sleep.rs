//! Machines that sleep.

use serde::{Deserialize, Serialize};

/// `POST /v1/mesh/sleep`, for administrators.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SleepRequest {
    /// Whether the machine of the node is about to sleep; `false`: it is awake again.
    pub asleep: bool,
    /// Try it: the node lets the machine sleep, and the others wake it after so many seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wake_after: Option<u32>,
}

/// `POST /v1/mesh/wake`, for administrators and between nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct WakeRequest {
    /// The name of the machine that is to wake up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub who: Option<String>,
    /// Another node asks only for the packets, for these network cards.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cards: Option<String>,
    /// After how many seconds it sends them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<u32>,
}

/// The answer of a node that was told whether its machine sleeps, or that has woken another one.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SleepAnswer {
    /// The name of the node.
    pub name: String,
    /// Whether its machine is asleep.
    pub asleep: bool,
}
