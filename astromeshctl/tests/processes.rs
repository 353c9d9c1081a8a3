//! Runs `mesh leave` against real daemons. If it exits with 0, all nodes have removed the member and do not add it again.

use crate::stage::daemons::{GOSSIP_INTERVAL, run_cli_at, start_member};
use astromesh_core::api::AgentList;
use astromesh_core::http::Client;
use astromeshd::Daemon;
use lab::{PATIENCE, eventually, throughout, within};
use serde_json::Value;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::advance;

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

/// Leaving takes time, and the paused clock would stand still while the program waits for it. It moves only while the nodes can run.
async fn move_the_clock() {
    const STEP: Duration = Duration::from_millis(10);
    loop {
        let pause = spawn_blocking(|| std::thread::sleep(STEP));
        pause.await.expect("ends");
        advance(STEP).await;
    }
}

#[tokio::test(start_paused = true)]
async fn after_mesh_leave_all_nodes_remove_the_member_permanently() {
    let one = start_member("one", "worker", &[]).await;
    let two = start_member("two", "worker", &[&one]).await;
    let three = start_member("three", "worker", &[&one]).await;
    eventually("one mesh", async || {
        are_one_mesh(&[&one, &two, &three]).await
    })
    .await;

    let url = three.url();
    let output = tokio::select! {
        output = run_cli_at(&url, "mesh leave") => output,
        () = move_the_clock() => unreachable!(),
    };
    assert_eq!((output.code, output.stderr.as_str()), (0, ""), "{output:?}");
    let is_removed = async || are_one_mesh(&[&one, &two]).await;
    within(GOSSIP_INTERVAL, "it is removed", is_removed).await;
    throughout(60 * GOSSIP_INTERVAL, "it stays removed", is_removed).await;
}
