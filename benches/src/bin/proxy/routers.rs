//! Other routers of models. Like a node, and unlike HAProxy, they read each request.

use super::process::GatewayProcess;
use std::env;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// A router, with one choice of settings.
pub(crate) struct Router {
    pub(crate) name: &'static str,
    /// The name of its program, and of its package on PyPI.
    pub(crate) package: &'static str,
    options: &'static str,
}

/// Their settings are "unshared cache" and "least_load" of `benches/scheduling/balancers.py`.
pub(crate) const ROUTERS: [Router; 2] = [
    Router {
        name: "SMG",
        package: "smg",
        options: "launch --policy cache_aware --worker-warmup-secs 0 --worker-warmup-divert-every 0 --load-monitor-interval 1 \
                  --disable-tokenizer-autoload --log-level warn",
    },
    Router {
        name: "vllm-router",
        package: "vllm-router",
        options: "--policy least_load --worker-startup-check-interval 1 --log-level warning",
    },
];

impl Router {
    /// Returns the path of its program, or `None` if that is not on the `PATH`.
    pub(crate) fn program(&self) -> Option<PathBuf> {
        env::split_paths(&env::var_os("PATH")?)
            .map(|folder| folder.join(self.package))
            .find(|path| path.is_file())
    }

    /// Starts it in front of the `servers`. Returns when it listens, which is before it knows their models.
    pub(crate) fn start(
        &self,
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
            .args(self.options.split_whitespace())
            .args(["--host", "127.0.0.1", "--port", &port.to_string()])
            .args(["--prometheus-host", "127.0.0.1"])
            .args(["--prometheus-port", &metrics_port.to_string()])
            .arg("--worker-urls")
            .args(servers.iter().map(|server| format!("http://{server}")));
        GatewayProcess::start(command, port, home)
    }
}
