//! The model router SMG. Like a node, and unlike HAProxy, it reads each request.

use super::process::GatewayProcess;
use std::env;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// The setting "unshared cache" of `benches/scheduling/balancers.py`, so that the two benchmarks describe the same router.
const OPTIONS: &str = "--policy cache_aware --worker-warmup-secs 0 --worker-warmup-divert-every 0 --load-monitor-interval 1 \
                       --disable-tokenizer-autoload --log-level warn --host 127.0.0.1 --prometheus-host 127.0.0.1";

/// Returns the path of the program, or `None` if it is not on the `PATH`.
pub(crate) fn program() -> Option<PathBuf> {
    env::split_paths(&env::var_os("PATH")?)
        .map(|folder| folder.join("smg"))
        .find(|path| path.is_file())
}

/// Starts SMG in front of the `servers`. Returns when it listens, which is before it knows their models.
pub(crate) fn start(
    program: &Path,
    threads: usize,
    servers: &[SocketAddr],
) -> (SocketAddr, GatewayProcess) {
    let port = lab::free_port(&["127.0.0.1"]);
    let metrics_port = lab::free_port(&["127.0.0.1"]);
    let home = TempDir::new().expect("a temporary folder");
    let mut command = Command::new(program);
    command
        .env_clear()
        .env("HOME", home.path())
        .env("HF_HUB_OFFLINE", "1")
        .env("TOKIO_WORKER_THREADS", threads.to_string())
        .arg("launch")
        .args(OPTIONS.split_whitespace())
        .args(["--port", &port.to_string()])
        .args(["--prometheus-port", &metrics_port.to_string()])
        .arg("--worker-urls")
        .args(servers.iter().map(|server| format!("http://{server}")));
    GatewayProcess::start(command, port, home)
}
