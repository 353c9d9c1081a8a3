//! Real daemons, each in a process of its own, for the tests of `astromeshd` and for `benches`.
//!
//! What goes wrong panics with a message. Only a machine that lacks something is reported as [`NotRun`].
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod daemon_process;
mod generated_page;
mod members;
mod ollama;
mod request_load;
pub mod untidy;
mod virtual_network;

pub use daemon_process::{DaemonProcess, memory_bytes, program, spec, wrap};
pub use generated_page::check_generated_page;
pub use members::{all_alive, final_leader, is_one_mesh, member, one_leader, wait_for_members};
pub use ollama::{Ollama, OllamaLibrary};
pub use request_load::{FinishedRequest, RequestLoad, RequestResults};
pub use virtual_network::VirtualNetwork;

use std::fmt;
use std::net::TcpListener;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::time::sleep;

/// A timeout for joining and responding that is long enough on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(20);

/// What this machine lacks. A benchmark reports it, and a test fails with it.
#[derive(Clone, Debug)]
pub struct NotRun(pub String);

impl fmt::Display for NotRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A port that is free on all these hosts. Each call returns another one. The ports are below the range for outgoing
/// connections, so no other program takes them before the daemon does.
pub fn free_port(hosts: &[&str]) -> u16 {
    const FIRST: u32 = 18_000;
    const COUNT: u32 = 14_000;
    static CALLS: AtomicU32 = AtomicU32::new(0);
    let offset = std::process::id().wrapping_mul(61);
    for _ in 0..COUNT {
        let call = CALLS.fetch_add(1, Ordering::Relaxed);
        let port = FIRST + offset.wrapping_add(call) % COUNT;
        let port = u16::try_from(port).expect("below 32,000");
        let is_free = |host: &&str| TcpListener::bind((*host, port)).is_ok();
        if hosts.iter().all(is_free) {
            return port;
        }
    }
    panic!("no port is free on {hosts:?}");
}

/// Waits until `holds` returns true. Fails with `what` after `limit`. Returns the time before the last check, which is about
/// zero if the first check succeeds.
pub async fn within(limit: Duration, what: &str, mut holds: impl AsyncFnMut() -> bool) -> Duration {
    let begun = Instant::now();
    loop {
        // The time is read before the check, so a slow check that succeeds does not count as late.
        let taken = begun.elapsed();
        if holds().await {
            return taken;
        }
        assert!(taken < limit, "not within {limit:?}: {what}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Checks `holds` repeatedly for the time `span`. Fails with `what` if it returns false.
pub async fn throughout(span: Duration, what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let begun = Instant::now();
    while begun.elapsed() < span {
        let after = begun.elapsed();
        assert!(holds().await, "no longer true after {after:?}: {what}");
        sleep(Duration::from_millis(50)).await;
    }
}

/// Unix time in seconds, as in the member list.
pub fn wall() -> f64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.expect("after 1970").as_secs_f64()
}
