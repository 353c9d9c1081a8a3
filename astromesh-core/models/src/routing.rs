//! Chooses a node for a request, and there a provider. Both go by how well their model servers fit.

pub(crate) mod cost;
pub(crate) mod nodes;
pub(crate) mod providers;
mod remembered;
