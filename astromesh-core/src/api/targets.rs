//! The nodes as targets for Prometheus, in the format of its HTTP service discovery.

use serde::{Deserialize, Serialize};

/// One node in the response to `GET /v1/mesh/targets`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TargetGroup {
    /// Its host and port.
    pub targets: [String; 1],
    /// What Prometheus adds to its series.
    pub labels: TargetLabels,
}

/// The labels of a node. Some metrics have a label `node` of their own, which names another node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TargetLabels {
    /// Its name.
    pub node_name: String,
    /// Its role.
    pub node_role: String,
}
