//! Real daemons in processes of their own, and stand-ins for model servers, for the tests of `astromeshd` and for `benches`.
//!
//! What goes wrong panics with a message. Only a machine that lacks something is reported as [`NotRun`].
//!
//! | to | use |
//! | --- | --- |
//! | wait until the members know each other and each other's servers | `settle`, in `astromeshd/tests/support/` |
//! | wait for anything else | `eventually`, with a plain or an async closure; `ok_if` puts the last value into the message of a failure |
//! | assert that something happens in time, or stays true | `within`, `throughout`, with `tokio::time::Instant` |
//! | start `astromeshd` or `astromeshctl` as a process | `program`, which hides the real node of this machine |
//! | give a node a round trip, a bandwidth or a pause | `Link` |
//! | get a port that no other test takes, or a socket | `free_address`, `listen`, `connect` |
//! | run a long search | a seeded sample, and the whole search if the variable `EXHAUSTIVE` is set: `search_size`, `sample` |
//! | stand in for a model server | the module `servers`, which says which one to take |
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod daemon_process;
mod generated_page;
mod launcher;
mod link;
mod members;
mod ollama;
mod request_load;
pub mod run_streams;
mod seed;
pub mod servers;
mod sockets;
pub mod untidy;
mod virtual_network;
mod virtual_time;

pub use daemon_process::{DaemonProcess, memory_bytes, spec};
pub use generated_page::check_generated_page;
pub use launcher::{program, wrap};
pub use link::Link;
pub use members::{all_alive, final_leader, is_one_mesh, member, one_leader, wait_for_members};
pub use ollama::{Ollama, OllamaLibrary};
pub use request_load::{FinishedRequest, RequestLoad, RequestResults};
pub use seed::{seed_nodes, seed_scene};
pub use sockets::{CHILD_TEST, connect, free_address, free_port, listen, listen_at};
pub use virtual_network::VirtualNetwork;
pub use virtual_time::{follow_test_clock, is_paused};
pub use wait::{
    Check, Outcome, PATIENCE, eventually, eventually_blocking, ok_if, sample, search_size,
    throughout, within,
};

use astromesh_core::clock;
use std::fmt;

/// What this machine lacks. A benchmark reports it, and a test fails with it.
#[derive(Clone, Debug)]
pub struct NotRun(pub String);

impl fmt::Display for NotRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Unix time in seconds, as in the member list.
pub fn wall() -> f64 {
    clock::unix_time().as_secs_f64()
}
