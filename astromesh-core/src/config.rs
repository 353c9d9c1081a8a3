//! What people configure: files, environment variables and command lines.
//!
//! [`settings`] has the settings of a node and [`agent`] those of one agent. Both are read with `config_file`.

pub mod agent;
pub mod arguments;
mod config_file;
pub mod error;
pub mod file_edit;
#[cfg(feature = "schema")]
pub mod file_schemas;
pub mod settings;
pub mod yaml;
mod yaml_depth;
