//! Query parameters work in the forms in which generated clients send them.

use crate::node::Node;
use astromesh_core::api::SystemStatus;
use wait::eventually;

async fn has_recent_requests(node: &Node, query: &str) -> bool {
    let path = format!("/v1/system/status{query}");
    let status: SystemStatus = node.send("GET", &path, None).await.json().unwrap();
    !status.mesh.unwrap().members[0].recent_requests.is_empty()
}

#[tokio::test]
async fn recent_may_have_a_value() {
    let node = Node::start(&[]).await;
    let has_sample = async || has_recent_requests(&node, "?recent").await;
    eventually("the node has a sample", has_sample).await;
    assert!(has_recent_requests(&node, "?recent=true").await);
    assert!(!has_recent_requests(&node, "?recent=false").await);
    assert!(!has_recent_requests(&node, "").await);
    node.stop().await;
}
