//! Changes in the mesh, as they happen and as a history.

use super::MeshStatus;
use super::states::EventKind;
use serde::{Deserialize, Serialize};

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
    pub kind: EventKind,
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
