//! What the Astromesh programs share: settings, agent files, API types and HTTP.
//!
//! `settings` has the settings of a node and `agent` those of one agent. Both are read with `config_file`.

pub mod agent;
pub mod allowed_hosts;
mod config_file;
pub mod error;
#[cfg(feature = "schema")]
pub mod file_schemas;
#[cfg(feature = "schema")]
mod schema;
pub mod settings;
pub mod spare_space;
pub mod suggest;
pub mod text_file;

pub mod api;
pub mod arguments;
pub mod batch_file;
pub mod client_name;
pub mod clock;
pub mod counters;
pub mod error_reason;
pub mod event_splitter;
pub mod health;
pub mod http;
pub mod json_lines;
pub mod mesh_summary;
pub mod model_api;
pub mod model_servers;
pub mod multipart_form;
pub mod secret_filter;
pub mod session_id;
pub mod session_owner;
pub mod spreadsheet;
pub mod sse;
pub mod text;
pub mod token_counts;
pub mod tombstones;
mod yaml_depth;
