//! A node that serves nothing itself is not ready while all its members are dead.

use crate::support::{TestNode, eventually, get, member, post, start_node, wait_for_members};
use astromesh_core::api::Readiness;
use astromeshd::Daemon;
use lab::throughout;
use serde_json::json;
use std::time::Duration;
use tokio::time::{advance, sleep};

const GATEWAY: &str = "agents: false, inference: false";

/// By then a killed member is dead, and no longer in the member list.
const REMOVED: Duration = Duration::from_secs(90);

async fn readiness(node: &Daemon) -> Readiness {
    let answer = get(node, "/readyz").await;
    let readiness: Readiness = answer.json().unwrap();
    assert_eq!(answer.status, if readiness.ready { 200 } else { 503 });
    readiness
}

async fn is_ready(node: &Daemon) -> bool {
    readiness(node).await.ready
}

/// Starts two workers beside `node`.
async fn workers_of(node: &Daemon) -> [Daemon; 2] {
    let ana = member("ana", &[node], "").await;
    let bob = member("bob", &[node], "").await;
    wait_for_members(&[node, &ana, &bob]).await;
    [ana, bob]
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_gateway_whose_members_have_all_died_is_not_ready_until_one_returns() {
    let gateway = member("gateway", &[], GATEWAY).await;
    eventually("the first node is ready", async || is_ready(&gateway).await).await;
    let [ana, bob] = workers_of(&gateway).await;
    ana.kill().await;
    throughout(
        Duration::from_secs(10),
        "one member is enough",
        async || is_ready(&gateway).await,
    )
    .await;

    bob.kill().await;
    eventually("it is not ready", async || !is_ready(&gateway).await).await;
    let isolated = readiness(&gateway).await;
    assert_eq!(isolated.status, "isolated");
    assert!(
        isolated.conditions[0].detail.contains("mesh forget"),
        "{isolated:?}"
    );
    assert_eq!(get(&gateway, "/health").await.status, 503);
    assert_eq!(get(&gateway, "/healthz").await.status, 200);
    assert_eq!(get(&gateway, "/").await.status, 200);
    sleep(REMOVED).await;
    assert_eq!(gateway.view().unwrap().members.len(), 1);
    assert!(!is_ready(&gateway).await);
    advance(Duration::from_secs(25 * 60 * 60)).await;
    assert!(!is_ready(&gateway).await, "after a day");

    let _eve = member("eve", &[&gateway], "").await;
    eventually("it is ready again", async || is_ready(&gateway).await).await;
}

#[tokio::test(start_paused = true)]
async fn a_gateway_is_ready_when_all_dead_members_are_forgotten() {
    for wait in [Duration::from_secs(5), REMOVED] {
        let gateway = member("gateway", &[], GATEWAY).await;
        let mut ids = Vec::new();
        for worker in workers_of(&gateway).await {
            ids.push(worker.id().to_string());
            worker.kill().await;
        }
        sleep(wait).await;
        for id in ids {
            assert!(!is_ready(&gateway).await, "{wait:?}");
            let body = json!({ "node_id": id }).to_string();
            assert_eq!(post(&gateway, "/v1/mesh/forget", &body).await.status, 200);
        }
        eventually("it is ready", async || is_ready(&gateway).await).await;
    }
}

#[tokio::test(start_paused = true)]
async fn members_that_have_left_do_not_count() {
    for is_other_killed in [false, true] {
        let gateway = member("gateway", &[], GATEWAY).await;
        let [ana, bob] = workers_of(&gateway).await;
        ana.stop().await;
        if is_other_killed {
            bob.kill().await;
        } else {
            bob.stop().await;
        }
        sleep(Duration::from_secs(5)).await;
        assert_eq!(is_ready(&gateway).await, !is_other_killed);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_with_agents_or_models_stays_ready() {
    for services in ["inference: false", "agents: false"] {
        let node = member("node", &[], services).await;
        for worker in workers_of(&node).await {
            worker.kill().await;
        }
        throughout(Duration::from_secs(10), services, async || {
            is_ready(&node).await
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_gateway_with_static_peers_stays_ready() {
    let peer = start_node("peer", "").await;
    let gateway = TestNode::new("gateway")
        .services(GATEWAY)
        .spec(&format!(
            "peers: [{{name: peer, url: '{}', services: [agents]}}]",
            peer.url()
        ))
        .start()
        .await;
    peer.kill().await;
    throughout(REMOVED, "it is ready", async || is_ready(&gateway).await).await;
}
