//! What the router knows of a request, and how a request or an attempt can end. All other layers use these values.

pub(crate) mod admission;
pub(crate) mod headers;
pub(crate) mod outcome;
pub(crate) mod rejection;
pub(crate) mod replay_body;
pub(crate) mod retry_log;
pub(crate) mod routed;
pub(crate) mod run_ledger;
pub(crate) mod target;
