//! A client of a node's HTTP API.

pub mod client;
pub mod error;
