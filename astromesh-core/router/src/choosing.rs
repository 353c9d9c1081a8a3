//! Which node gets a request: what the nodes have, where a session is, and what a prompt costs there.

pub(crate) mod affinity;
pub(crate) mod chooser;
pub(crate) mod explanation;
pub(crate) mod inventory;
pub(crate) mod quotes;
pub(crate) mod static_peers;
pub(crate) mod wake;
