//! Nodes whose agents have servers of their own.

use super::{STEADY, eventually, settings_in, steady_member, write_agent};
use astromeshd::Daemon;
use lab::servers::scripted::MockServer;
use tempfile::TempDir;

/// A node, and the folder of its agents.
pub(crate) struct Worker {
    pub(crate) daemon: Daemon,
    _folder: TempDir,
}

impl Worker {
    /// Starts a node with these agents, each with its name and its `spec`. It joins the mesh of `gateway`, if there is one.
    pub(crate) async fn start(
        name: &str,
        gateway: Option<&Daemon>,
        agents: &[(&str, String)],
    ) -> Self {
        let folder = TempDir::new().unwrap();
        for (agent, spec) in agents {
            write_agent(folder.path(), agent, spec);
        }
        let mesh =
            |seed: &Daemon| format!("mesh: {{enabled: true, {STEADY}, seeds: [{}]}}", seed.url());
        let settings = settings_in(&folder, name, &gateway.map(mesh).unwrap_or_default());
        Self {
            daemon: Daemon::start(settings).await.unwrap(),
            _folder: folder,
        }
    }
}

/// A member without agents.
pub(crate) async fn gateway() -> Daemon {
    steady_member("gateway", &[], "agents: false, inference: false").await
}

/// The `spec` of an agent at this path of `server`. `more` has further keys of `http`.
pub(crate) fn http_agent(server: &MockServer, path: &str, more: &str) -> String {
    format!("http: {{url: '{}', {more}}}", server.url(path))
}

/// Waits until `gateway` has confirmed so many members that offer `agent`.
pub(crate) async fn wait_for_replicas(gateway: &Daemon, agent: &str, count: usize) {
    let label = agent.parse().unwrap();
    let is_so = || {
        let view = gateway.view().unwrap();
        view.with_agent(&label)
            .filter(|it| it.confirmed || it.is_local)
            .count()
            == count
    };
    eventually(&format!("{count} members offer {agent}"), is_so).await;
}
