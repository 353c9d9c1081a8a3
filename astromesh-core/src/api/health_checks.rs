//! What load balancers and orchestrators ask a node: whether it lives, and whether it is ready.

use serde::{Deserialize, Serialize};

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
    /// `ready`, `joining`, `isolated`, `draining` or `left`.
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
