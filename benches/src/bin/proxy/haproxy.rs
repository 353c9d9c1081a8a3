//! HAProxy, which does not read the bodies of requests.

use super::process::GatewayProcess;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// Returns the path of the program, or `None` if it is not installed.
pub(crate) fn program() -> Option<PathBuf> {
    let paths = ["/usr/local/sbin/haproxy", "/usr/sbin/haproxy"].map(PathBuf::from);
    paths.into_iter().find(|path| path.is_file())
}

/// Starts HAProxy in front of the `servers`. Returns when it listens.
pub(crate) fn start(
    program: &Path,
    threads: usize,
    servers: &[SocketAddr],
) -> (SocketAddr, GatewayProcess) {
    let port = lab::free_port(&["127.0.0.1"]);
    // Without `http-no-delay`, it waits for more tokens before it sends one.
    let mut settings = format!(
        "global
    nbthread {threads}
    maxconn 8192
defaults
    mode http
    option http-no-delay
    timeout connect 2s
    timeout client 60s
    timeout server 60s
    http-reuse always
frontend gateway
    bind 127.0.0.1:{port}
    default_backend nodes
backend nodes
    balance leastconn
"
    );
    for server in servers {
        settings += &format!("    server node-{} {server}\n", server.port());
    }
    let folder = TempDir::new().expect("a temporary folder");
    let file = folder.path().join("haproxy.cfg");
    std::fs::write(&file, settings).expect("a new folder is writable");
    let mut command = Command::new(program);
    command.arg("-db").arg("-f").arg(file);
    GatewayProcess::start(command, port, folder)
}
