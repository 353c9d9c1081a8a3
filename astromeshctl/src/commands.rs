//! The commands.

pub(crate) mod agents;
pub(crate) mod batch;
pub(crate) mod completion;
pub(crate) mod doctor;
pub(crate) mod forget;
pub(crate) mod healthcheck;
pub(crate) mod key;
pub(crate) mod log_level;
pub(crate) mod mesh;
pub(crate) mod models;
pub(crate) mod pull;
pub(crate) mod run;
pub(crate) mod service;
pub(crate) mod usage;
pub(crate) mod yield_machine;
