//! What this node knows of the others: their agents and models, where a session is, and what a prompt costs there.

pub(crate) mod affinity;
pub(crate) mod inventory;
pub(crate) mod quotes;
pub(crate) mod unavailable;
pub(crate) mod wake;
