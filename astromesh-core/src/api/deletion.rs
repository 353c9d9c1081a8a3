//! Deletes what the nodes keep about a client, or one session.

use crate::deletion::tombstones::{DataId, Tombstones};
use crate::identity::client_name::ClientName;
use serde::{Deserialize, Serialize};

/// The body of `POST /v1/mesh/deletion`. Between nodes, it also has tombstones, and may have nothing else.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DeletionRequest {
    /// What is deleted now.
    #[serde(flatten)]
    pub data: Option<DataToDelete>,
    /// What was deleted, as far as the sender knows.
    #[serde(default, skip_serializing_if = "Tombstones::is_empty")]
    pub tombstones: Tombstones,
}

/// What is deleted on all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum DataToDelete {
    /// The sessions, the logs of runs and the usage of a client, by its name in the usage.
    Client(ClientName),
    /// A session.
    Session {
        /// The name of its agent.
        agent: String,
        /// The key under which it is stored.
        key: String,
    },
}

impl DataToDelete {
    /// Names the data in tombstones.
    pub fn id(&self) -> DataId {
        match self {
            Self::Client(client) => DataId::of_client(client),
            Self::Session { agent, key } => DataId::of_session(agent, key),
        }
    }
}

/// The response to a deletion: what each node has deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DeletionReceipt {
    /// All nodes, sorted by name. If another node asks, only the responding one.
    pub nodes: Vec<NodeDeletion>,
    /// Between nodes: what the sender of the request did not know to be deleted.
    #[serde(default, skip_serializing_if = "Tombstones::is_empty")]
    pub tombstones: Tombstones,
}

/// What was deleted on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeDeletion {
    /// Its name.
    pub node: String,
    /// Why the node may still have the data. Absent if it has deleted all of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    /// Whether it will do so when it is back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pending: bool,
    /// Conversations. Several nodes have copies of each.
    #[serde(default)]
    pub sessions: u64,
    /// The logs with which another node could have gone on with a run.
    #[serde(default)]
    pub runs: u64,
    /// The requests that usage no longer counts.
    #[serde(default)]
    pub requests: u64,
    /// Batches, files and responses in the background. Several nodes have copies of each.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub batches: u64,
    /// Conversations that remain, and that were stored without the name of their client, by earlier releases.
    #[serde(default)]
    pub unnamed_sessions: u64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}
