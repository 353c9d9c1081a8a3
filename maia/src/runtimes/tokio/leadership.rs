//! The task that only the leader runs.

mod leader_job;
pub(super) mod leader_tasks;
