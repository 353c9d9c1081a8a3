//! Requests for models, and the servers that answer them.

mod abilities;
mod answer_outcomes;
pub(crate) mod batches;
mod bystanders;
mod canary;
mod context_windows;
pub(crate) mod continuity;
mod copies;
mod cuts;
mod inference;
mod llama_cpp_lists;
mod neighbours;
mod provider_is_node;
mod providers;
mod retries;
mod routing;
mod scheduling;
mod server_errors;
mod server_routes;
mod server_slots;
mod servers;
mod sharing;
mod slot_metrics;
pub(crate) mod stalls;
mod tls;
