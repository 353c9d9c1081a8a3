//! The three layers as a program uses them: the state machine, the driver and `Mesh`.

mod builder;
mod driver;
mod events;
mod keepalive;
mod member_lists;
mod own_record;
mod own_rules;
mod own_runtime;
pub(crate) mod pausable;
mod proto;
mod recipes;
mod serde_forms;
mod service;
mod shutdown;
mod spawnable;
mod tokio;
mod values;
