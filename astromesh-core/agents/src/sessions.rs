//! What agents remember. `memory` is the interface for runs. It keeps the sessions in `cache`, with
//! `copies` on other nodes and a `file` on the disk, or else in the `store` that all nodes share.

pub(crate) mod copies;
pub(crate) mod deleted_turns;
pub(crate) mod file;
mod last_use;
pub(crate) mod memory;
pub(crate) mod redis_store;
pub(crate) mod replicated_store;
pub(crate) mod run_logs;
pub(crate) mod thoughts;
pub(crate) mod turn_list;
