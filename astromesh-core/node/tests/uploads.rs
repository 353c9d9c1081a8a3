//! Files for batches that expire or are deleted.

use crate::node::Node;
use serde_json::json;
use wait::eventually;

/// No machine takes a replica of an expired file, so the wait for one must end.
#[tokio::test]
async fn a_file_that_expires_before_it_has_a_replica_is_rejected() {
    let first = Node::start(&[("ASTROMESH_NODE_NAME", "first")]).await;
    let second = [
        ("ASTROMESH_NODE_NAME", "second"),
        ("ASTROMESH_SEEDS", &first.url()),
    ];
    let second = Node::start(&second).await;
    // As long as the first node knows no other machine, it waits for none.
    let answer = eventually("the upload is rejected", async || {
        Some(first.upload_for(0).await).filter(|answer| answer.status != 200)
    })
    .await;
    assert_eq!(answer.status, 400);
    assert!(
        answer.detail().contains("expires_after"),
        "{}",
        answer.detail()
    );
    first.upload().await;
    second.stop().await;
    first.stop().await;
}

#[tokio::test]
async fn a_batch_of_a_deleted_file_gets_404() {
    let node = Node::start(&[]).await;
    let file = node.upload().await;
    let path = format!("/v1/files/{file}");
    assert_eq!(node.send("DELETE", &path, None).await.status, 200);
    let batch = json!({"input_file_id": file, "endpoint": "/v1/chat/completions"});
    let answer = node.send("POST", "/v1/batches", Some(&batch)).await;
    assert_eq!(answer.status, 404, "{}", answer.detail());
    node.stop().await;
}
