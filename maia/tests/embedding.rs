//! The three layers as a program uses them: the state machine, the driver and `Mesh`.

mod builder;
mod driver;
mod events;
mod member_lists;
mod proto;
mod serde_forms;
mod service;
mod shutdown;
mod tokio;
