//! Query parameters work in the forms in which generated clients send them.

use crate::node::Node;
use astromesh_core::api::SystemStatus;
use std::time::Duration;
use tokio::time::{sleep, timeout};

async fn has_recent_requests(node: &Node, query: &str) -> bool {
    let path = format!("/v1/system/status{query}");
    let status: SystemStatus = node.send("GET", &path, None).await.json().unwrap();
    !status.mesh.unwrap().members[0].recent_requests.is_empty()
}

#[tokio::test]
async fn recent_may_have_a_value() {
    let node = Node::start(&[]).await;
    let first_sample = async {
        while !has_recent_requests(&node, "?recent").await {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(Duration::from_secs(60), first_sample)
        .await
        .unwrap();
    assert!(has_recent_requests(&node, "?recent=true").await);
    assert!(!has_recent_requests(&node, "?recent=false").await);
    assert!(!has_recent_requests(&node, "").await);
    node.stop().await;
}
