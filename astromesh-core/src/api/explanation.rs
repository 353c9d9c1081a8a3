//! Why a request went to its node. A client asks for it with [`EXPLAIN_HEADER`](super::EXPLAIN_HEADER).

use super::states::AttemptOutcome;
use serde::{Deserialize, Serialize};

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
    pub outcome: Option<AttemptOutcome>,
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
