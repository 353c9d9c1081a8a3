//! Runs `mesh leave` against real daemons. If it exits with 0, all nodes have removed the member and do not add it again.

use crate::stage::daemons::{run_cli_at, start_member};
use astromesh_core::api::AgentList;
use astromesh_core::http::Client;
use astromeshd::Daemon;
use lab::{PATIENCE, eventually, throughout};
use serde_json::Value;
use std::time::Duration;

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
    let one = start_member("one", "worker", &[]).await;
    let two = start_member("two", "worker", &[&one]).await;
    let three = start_member("three", "worker", &[&one]).await;
    eventually("one mesh", async || {
        are_one_mesh(&[&one, &two, &three]).await
    })
    .await;

    let output = run_cli_at(&three.url(), "mesh leave").await;
    assert_eq!((output.code, output.stderr.as_str()), (0, ""), "{output:?}");
    let is_removed = async || are_one_mesh(&[&one, &two]).await;
    throughout(
        Duration::from_secs(6),
        "it is removed, and stays so",
        is_removed,
    )
    .await;
}
