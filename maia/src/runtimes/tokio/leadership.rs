//! The task that only the leader runs.

mod lead;
pub(super) mod leader_tasks;
