//! Nodes whose agents have servers of their own.

use super::{STEADY, TestNode, eventually, steady_member};
use astromeshd::Daemon;
use lab::servers::scripted::MockServer;

/// Starts a node with these agents, each with its name and its `spec`. It joins the mesh of `gateway`, if there is one.
pub(crate) async fn agent_worker(
    name: &str,
    gateway: Option<&Daemon>,
    agents: &[(&str, String)],
) -> Daemon {
    let mut node = TestNode::new(name);
    for (agent, spec) in agents {
        node = node.agent(agent, spec);
    }
    if let Some(gateway) = gateway {
        node = node.mesh(STEADY).seed(gateway);
    }
    node.start().await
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
