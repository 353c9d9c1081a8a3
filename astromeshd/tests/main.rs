//! Tests of the daemon: most start it in this process or as a process of its own, and talk to it over HTTP.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]
#![allow(
    clippy::print_stderr,
    reason = "prints measurements with --nocapture, and the log if a test fails"
)]

// The longest tests first, because the harness goes through the modules by name.
mod a_year;
mod abilities;
mod agent_answers;
mod agent_checks;
mod agent_https;
mod agent_order;
mod agent_pictures;
mod agent_protocol;
mod agent_runs;
mod answer_outcomes;
mod batches;
mod bounds;
#[cfg(unix)]
mod browser_waits;
mod canary;
mod channels;
#[cfg(unix)]
mod containers;
mod continuity;
mod conversations;
mod copies;
mod crashes;
mod cross_origin;
mod deaths;
mod deletion;
mod ejections;
mod events;
mod expected_nodes;
mod failure_detection;
#[cfg(unix)]
mod foreign_page;
mod former_members;
mod hangups;
mod health;
mod inference;
mod invitations;
mod limits;
mod llama_cpp_lists;
mod llm;
mod lost_nodes;
mod maintenance;
mod mcp;
mod membership;
mod mesh;
mod mesh_calls;
mod mesh_key;
mod metrics;
mod metrics_reference;
mod models;
mod neighbours;
mod offer;
mod older;
mod older_node;
mod outcomes;
mod own_mesh;
#[cfg(unix)]
mod page;
mod peers;
mod plain_proxy;
#[cfg(unix)]
mod process;
mod provider_is_node;
mod providers;
mod readiness;
#[path = "../../astromesh-core/agents/tests/support/redis_server.rs"]
mod redis_server;
mod released;
mod released_folders;
mod reload;
mod removal;
mod replica_health;
mod request_records;
mod rolling;
mod running;
mod scheduling;
mod seeds;
mod seeds_file;
mod server_routes;
mod server_slots;
mod servers;
mod sessions;
mod shared_sessions;
mod sharing;
mod sleep;
mod slot_metrics;
mod slow_agents;
mod slow_connections;
mod slow_networks;
mod smuggling;
mod stalls;
mod stopping;
mod support;
mod targets;
mod tls;
mod tokens;
mod traces;

use std::process::Command;

/// The daemon, with an empty environment.
fn program() -> Command {
    lab::program(env!("CARGO_BIN_EXE_astromeshd"))
}
