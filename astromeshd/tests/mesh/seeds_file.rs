//! The file in which a node keeps the addresses of the members.

use crate::support::{QUICK, TestNode, eventually, member, post};
use astromeshd::Daemon;
use std::fs::read_to_string;
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;

/// Starts a node that joins `seed`, and waits until its file has the address.
async fn join(seed: &Daemon, file: &Path) -> Daemon {
    let node = TestNode::new("moved")
        .mesh(QUICK)
        .mesh(&format!("seeds_file: '{}'", file.display()))
        .seed(seed)
        .start()
        .await;
    wait_for_address(seed, file).await;
    node
}

async fn wait_for_address(seed: &Daemon, file: &Path) {
    let has_address = || read_to_string(file).is_ok_and(|text| text == seed.url().as_str());
    eventually("the file has the address", has_address).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_leaves_forgets_the_members_until_it_joins_again() {
    let (seed, folder) = (member("staging", &[], "").await, TempDir::new().unwrap());
    let file = folder.path().join("members");
    let node = join(&seed, &file).await;
    let own = r#"{"node_id":"self"}"#;
    assert_eq!(post(&node, "/v1/mesh/leave", own).await.status, 200);
    // The node would have written the file again by then.
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(read_to_string(&file).unwrap(), "");
    assert_eq!(post(&node, "/v1/mesh/join", own).await.status, 200);
    wait_for_address(&seed, &file).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_only_stops_keeps_the_members() {
    let (seed, folder) = (member("staging", &[], "").await, TempDir::new().unwrap());
    let file = folder.path().join("members");
    join(&seed, &file).await.stop().await;
    assert_eq!(read_to_string(&file).unwrap(), seed.url().as_str());
}
