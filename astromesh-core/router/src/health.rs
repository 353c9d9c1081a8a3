//! Whether the other nodes work, and how busy this one is.
//!
//! Latency, silence and a late health check do not prove that a node is down: its link may be slow, or its machine may pause. So they only
//! make other nodes come first. A request fails only for a cause that is beyond doubt, such as a refused or closed connection, a dead
//! member, a limit or a timeout.

pub(crate) mod ejection_log;
pub(crate) mod health_check;
pub(crate) mod load_report;
pub(crate) mod machine_load;
pub(crate) mod overload;
