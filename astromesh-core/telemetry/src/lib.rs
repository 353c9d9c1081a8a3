//! Telemetry of a node: metrics for Prometheus, traces for OpenTelemetry, and the log.

pub mod client_log;
mod log_queue;
pub mod log_throttle;
pub mod logging;
pub mod metrics;
pub mod replica_log;
pub mod requests;
pub mod traces;
pub mod usage;
