//! What operators do and see: starts, stops, upgrades, views and metrics.

#[cfg(unix)]
mod browser_waits;
#[cfg(unix)]
mod containers;
mod deletion;
mod events;
#[cfg(target_os = "linux")]
mod folder_faults;
mod folder_key;
mod health;
mod host_names;
mod maintenance;
#[cfg(target_os = "linux")]
mod memory;
mod metrics;
mod metrics_reference;
#[cfg(unix)]
mod page;
#[cfg(unix)]
mod process;
mod readiness;
mod refused_requests;
mod released;
mod released_folders;
mod reload;
mod request_records;
mod rolling;
mod stopping;
mod supplied_settings;
mod targets;
mod traces;
