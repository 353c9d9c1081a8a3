//! What the web page, the command line and the metrics say about a mesh. Each state and each problem is computed here, once.

pub mod health;
pub mod mesh_summary;
mod request_kind;
pub mod request_steps;
