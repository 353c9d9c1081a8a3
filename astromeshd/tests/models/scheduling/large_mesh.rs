//! In a mesh with more than 16 nodes, a prompt asks only the nodes of its conversation, as long as these are enough.

use super::cost::{ask, next_turn};
use super::mesh::{Mesh, post, send};
use super::{Model, message, succeeded};
use crate::support::{CHAT, Reports};
use futures_util::future::join_all;
use serde_json::{Value, json};
use std::time::Duration;

const NODES: usize = 20;

/// How many quotes each node has given.
async fn quotes(mesh: &Mesh) -> Vec<usize> {
    let mut counts = Vec::new();
    for node in &mesh.nodes {
        let count = node
            .metric_sum(&["astromesh_requests_total", "/quote"])
            .await;
        counts.push(count as usize);
    }
    counts
}

/// Sends a chat through a gateway. Returns its server, and how many quotes it has needed.
async fn ask_through(
    mesh: &Mesh,
    gateway: usize,
    name: &str,
    messages: &[Value],
) -> (String, usize) {
    let before: usize = quotes(mesh).await.iter().sum();
    let body = json!({"model": "m", "stream": true, "messages": messages, "test": {"name": name, "tokens": 2}});
    succeeded(send(&mesh.gateways[gateway], post(CHAT, &body))).await;
    let after: usize = quotes(mesh).await.iter().sum();
    (mesh.arrival(name).await.server, after - before)
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn each_gateway_finds_a_conversation_with_16_quotes_or_else_asks_all() {
    let mesh = Mesh::with_slots(2, &[1; NODES]).await;
    let task = [message("user", "task", 16)];
    let home = ask(&mesh, "first", &task).await;
    let asked = quotes(&mesh).await;
    assert_eq!(asked.iter().sum::<usize>(), 16);
    assert_eq!(
        ask_through(&mesh, 1, "second", &next_turn(&task)).await,
        (home, 16)
    );

    // Another conversation with the same hash begins while its nodes are full.
    let mut busy = Vec::new();
    for (node, _) in mesh
        .nodes
        .iter()
        .zip(asked)
        .filter(|(_, quotes)| *quotes > 0)
    {
        busy.push(mesh.occupy(node.name(), Model, 30.0).await);
    }
    let other = [message("system", "rules", 64), task[0].clone()];
    let (away, count) = ask_through(&mesh, 0, "first of the other", &other).await;
    assert_eq!(count, NODES);
    for request in busy {
        succeeded(request).await;
    }
    let later = [
        &other[..],
        &[message("assistant", "", 0), message("user", "more", 1)],
    ]
    .concat();
    assert_eq!(
        ask_through(&mesh, 1, "elsewhere", &later).await,
        (away.clone(), NODES)
    );
    assert_eq!(
        ask_through(&mesh, 1, "again", &next_turn(&later)).await,
        (away, 17)
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn all_nodes_are_asked_while_their_speeds_differ() {
    let mesh = Mesh::with_slots(1, &[1; NODES]).await;
    for node in &mesh.nodes[1..] {
        mesh.engine(node.name())
            .set_token_gap(Duration::from_secs(1));
    }
    let measure = async |number: usize| {
        let name = format!("first {number}");
        ask(&mesh, &name, &[message("user", &name, 8)]).await
    };
    join_all((0..2 * NODES).map(measure)).await;
    let mut later = Vec::new();
    for number in 0..12 {
        let name = number.to_string();
        later.push(ask_through(&mesh, 0, &name, &[message("user", &name, 8)]).await);
    }
    // The gateway sees the difference when the fast node is first among its 16.
    assert_eq!(later[8..], vec![("a".to_owned(), NODES); 4]);
}
