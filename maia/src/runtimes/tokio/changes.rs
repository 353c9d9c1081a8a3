//! Ways to wait for changes of the mesh: events, views, and the first join.

pub(super) mod events;
pub(super) mod joining;
mod receiving;
pub(super) mod views;
