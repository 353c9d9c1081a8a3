//! Runs `mesh leave` against real daemons. If it exits with 0, all nodes have removed the member and do not add it again.

use crate::stage::{CliOutput, program};
use astromesh_core::api::AgentList;
use astromesh_core::http::Client;
use astromesh_core::settings::{Environment, Flags, Seed, Settings};
use astromeshd::Daemon;
use lab::{PATIENCE, eventually, throughout, within};
use maia::Url;
use serde_json::Value;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::task::spawn_blocking;

const GOSSIP_INTERVAL: Duration = Duration::from_millis(200);

/// A node that hosts agents, on a free port.
async fn member(name: &str, seeds: &[&Daemon]) -> Daemon {
    let environment = Environment::empty()
        .with("ASTROMESH_ROLE", "worker")
        .with("ASTROMESH_MESH_ENABLED", "true")
        .with("ASTROMESH_NODE_NAME", name);
    let mut settings = Settings::load(&Flags::default(), &environment).expect("a profile");
    (settings.api.host, settings.api.port) = (Ipv4Addr::LOCALHOST.into(), 0);
    let mesh = settings.mesh.as_mut().expect("a mesh");
    mesh.seeds = seeds.iter().map(|seed| Seed::Place(seed.url())).collect();
    let config = &mut mesh.config;
    config.gossip_interval = GOSSIP_INTERVAL;
    config.failure_timeout = 8 * GOSSIP_INTERVAL;
    config.dead_timeout = 15 * GOSSIP_INTERVAL;
    Daemon::start(settings).await.expect("starts")
}

/// Runs the program against the node at `url`.
async fn run_cli_at(url: &Url, line: &str) -> CliOutput {
    let mut program = program();
    program
        .env("ASTROMESH_URL", url.as_str())
        .args(line.split(' '));
    let output = spawn_blocking(move || program.output());
    output.await.expect("ends").expect("runs").into()
}

/// The number of nodes in the member list of a node, and the number of nodes to which it forwards requests.
async fn member_and_host_count(node: &Daemon) -> (usize, usize) {
    let client = Client::new(PATIENCE);
    let state: Value = (client.get(&node.url(), "/v1/mesh/state").await).expect("a table");
    let agents: AgentList = (client.get(&node.url(), "/v1/agents").await).expect("a list");
    let hosts = agents.agents.first().map_or(0, |echo| echo.nodes.len());
    (state["nodes"].as_array().expect("rows").len(), hosts)
}

/// Whether each of these nodes has all of them as members and no other one, and forwards requests to them.
async fn are_one_mesh(nodes: &[&Daemon]) -> bool {
    for node in nodes {
        if member_and_host_count(node).await != (nodes.len(), nodes.len()) {
            return false;
        }
    }
    true
}

#[tokio::test(flavor = "multi_thread")]
async fn after_mesh_leave_all_nodes_remove_the_member_permanently() {
    let one = member("one", &[]).await;
    let two = member("two", &[&one]).await;
    let three = member("three", &[&one]).await;
    eventually("one mesh", async || {
        are_one_mesh(&[&one, &two, &three]).await
    })
    .await;

    let output = run_cli_at(&three.url(), "mesh leave").await;
    assert_eq!((output.code, output.stderr.as_str()), (0, ""), "{output:?}");
    let is_removed = async || are_one_mesh(&[&one, &two]).await;
    within(GOSSIP_INTERVAL, "it is removed", is_removed).await;
    throughout(30 * GOSSIP_INTERVAL, "it stays removed", is_removed).await;
}
