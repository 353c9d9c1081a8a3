//! Starts daemons inside the test process and sends requests to them.

pub(crate) mod agent_nodes;
pub(crate) mod backend;
#[cfg(unix)]
pub(crate) mod browser;
pub(crate) mod chats;
pub(crate) mod child_process;
pub(crate) mod collector;
pub(crate) mod dns;
pub(crate) mod provider_node;
mod reports;
mod requests;
mod test_node;
pub(crate) mod warnings;

use astromeshd::Daemon;
use maia::view::Status;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::Instant;

pub(crate) use lab::{PATIENCE, eventually};
pub(crate) use reports::Reports;
pub(crate) use requests::{
    CHAT, bearer, client, get, get_with, header_map, node_that_ran, open, post, post_json,
    post_with, run, run_in_session, run_with_headers, say_hello, send_request,
};
pub(crate) use test_node::{TestNode, adapt_to_test};

/// Mesh settings with timeouts that are ten times shorter than the defaults. A starved thread reaches them, so they are for a paused clock, and
/// for tests of processes that need a member to be found dead.
pub(crate) const QUICK: &str = "gossip_interval: 0.2, heartbeat_interval: 0.5, failure_timeout: 1.5, dead_timeout: 3, stable_after: 1";

/// Mesh settings with short intervals, and with timeouts that a busy machine does not reach. A suspect member would change the routing.
pub(crate) const STEADY: &str = "gossip_interval: 0.2, heartbeat_interval: 0.5, failure_timeout: 120, dead_timeout: 240, stable_after: 1";

/// A folder with one agent file.
pub(crate) fn folder_with_agent(name: &str, spec: &str) -> TempDir {
    let folder = TempDir::new().unwrap();
    write_agent(folder.path(), name, spec);
    folder
}

pub(crate) fn write_agent(folder: &Path, name: &str, spec: &str) {
    let agents = folder.join("agents");
    std::fs::create_dir_all(&agents).unwrap();
    let text = format!(
        "apiVersion: astromesh/v1\nkind: Agent\nmetadata: {{name: {name}}}\nspec:\n  {spec}\n"
    );
    std::fs::write(agents.join(format!("{name}.agent.yaml")), text).unwrap();
}

/// A node without a mesh.
pub(crate) async fn start_node(name: &str, spec: &str) -> Daemon {
    TestNode::new(name).spec(spec).start().await
}

/// A mesh node with the settings in `QUICK`.
pub(crate) async fn member(name: &str, seeds: &[&Daemon], services: &str) -> Daemon {
    let node = TestNode::new(name).mesh(QUICK).seeds(seeds);
    node.services(services).start().await
}

/// A mesh node with the settings in `STEADY`.
pub(crate) async fn steady_member(name: &str, seeds: &[&Daemon], services: &str) -> Daemon {
    let node = TestNode::new(name).mesh(STEADY).seeds(seeds);
    node.services(services).start().await
}

/// Kills `daemon` and waits until its connections are closed. Until then, a gateway may still send requests to it. They fail
/// without a retry, because the daemon may have run them.
pub(crate) async fn kill_and_wait(daemon: Daemon) {
    let port = daemon.address().port();
    daemon.kill().await;
    // Reading the table of connections can take long, and the other nodes of the test answer on this thread.
    eventually("the connections are closed", async || {
        let is_connected = tokio::task::spawn_blocking(move || is_connected_to(port));
        !is_connected.await.unwrap()
    })
    .await;
}

/// Whether a process on this machine has an established connection to that port.
fn is_connected_to(port: u16) -> bool {
    const ESTABLISHED: &str = "01";
    let there = format!(":{port:04X}");
    let connections = std::fs::read_to_string("/proc/net/tcp").unwrap();
    connections.lines().any(|connection| {
        let mut fields = connection.split_whitespace().skip(2);
        let is_there = fields.next().is_some_and(|remote| remote.ends_with(&there));
        is_there && fields.next() == Some(ESTABLISHED)
    })
}

/// The number of members that `daemon` sees as alive, including itself.
pub(crate) fn alive(daemon: &Daemon) -> usize {
    let view = daemon.view().unwrap();
    view.members
        .iter()
        .filter(|seen| seen.confirmed || seen.is_local)
        .filter(|seen| seen.status == Status::Alive)
        .count()
}

/// Waits until each daemon sees as many alive members as there are `daemons`.
pub(crate) async fn wait_for_members(daemons: &[&Daemon]) {
    eventually("all daemons see each other", || {
        daemons.iter().all(|daemon| alive(daemon) == daemons.len())
    })
    .await;
}

/// Waits until the daemons see each other, and until each one has heard which servers and models the others have.
pub(crate) async fn settle(daemons: &[&Daemon]) {
    /// Longer than a node holds back a change of its servers.
    const QUIET: Duration = Duration::from_millis(2_500);
    let state = |daemon: &&Daemon| {
        let view = daemon.view().unwrap();
        let members = view.members.iter();
        let members = members.map(|it| (it.name().to_string(), it.metadata().clone()));
        members.collect::<BTreeMap<_, _>>()
    };
    wait_for_members(daemons).await;
    let mut since = (Instant::now(), state(&daemons[0]));
    eventually("the mesh has settled", || {
        if !daemons.iter().all(|daemon| state(daemon) == since.1) {
            since = (Instant::now(), state(&daemons[0]));
        }
        since.0.elapsed() >= QUIET
    })
    .await;
}
