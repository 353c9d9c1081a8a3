//! The ways in which clients ask for a run. Each one translates its request, and the outcome.

mod background;
mod channel;
mod chat;
mod mcp;
pub(crate) mod run;
