//! Whether the other nodes work, and how busy this one is.

pub(crate) mod ejection_log;
pub(crate) mod health_check;
pub(crate) mod load_report;
pub(crate) mod machine_load;
