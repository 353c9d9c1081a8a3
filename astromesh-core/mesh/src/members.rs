//! What this node announces of itself, and what it knows and remembers of the others.

pub(crate) mod announced;
mod announced_changes;
pub(crate) mod departures;
pub(crate) mod former_members;
pub(crate) mod identity;
pub(crate) mod leading_daemon;
pub(crate) mod local_node;
pub(crate) mod machine_key;
pub(crate) mod namesakes;
