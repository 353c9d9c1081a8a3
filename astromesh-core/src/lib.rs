//! What the Astromesh programs share, by subject: configuration, the types of the API, HTTP, and the formats of model servers.

pub mod api;
pub mod clock;
pub mod config;
pub mod counters;
pub mod deletion;
pub mod http;
pub mod identity;
pub mod json_object;
pub mod json_tree;
pub mod list_hash;
pub mod model_api;
pub mod random;
pub mod report;
pub mod runs;
#[cfg(feature = "schema")]
mod schema;
pub mod storage;
pub mod streams;
pub mod text;
pub mod ticker;
