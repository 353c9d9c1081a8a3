//! Meshes and messages with nodes of Astromesh 0.40, the predecessor of Maia.

mod endpoints;
mod older;
mod upgrade;
mod wire;
