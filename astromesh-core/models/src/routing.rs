//! Chooses a provider of this node for a request, and knows how well the other nodes fit it.

pub(crate) mod alternatives;
pub(crate) mod cost;
pub(crate) mod nodes;
pub(crate) mod providers;
mod remembered;
