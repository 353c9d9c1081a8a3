//! A failure that ends before its node has published it does not stay in the lists of other nodes.

use crate::support::{Reports, TestNode, get, say_hello, settle};
use astromesh_router::SERVERS_PATH;
use lab::servers::scripted::{MockServer, reply, text_response};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::sleep;

/// The failure comes at different moments of the second between two publications.
#[tokio::test(start_paused = true)]
async fn a_list_that_was_read_during_a_short_failure_is_renewed() {
    let is_broken = Arc::new(AtomicBool::new(false));
    let fails = Arc::clone(&is_broken);
    let server = MockServer::new(move |_, _| {
        if fails.load(Ordering::Relaxed) {
            return reply(500, "text/plain", "broken");
        }
        text_response("yes")
    })
    .await;
    let owner = TestNode::new("owner").in_mesh().model_server(&server);
    let owner = owner.start().await;
    let gateway = TestNode::new("gateway").seed(&owner).start().await;
    settle(&[&owner, &gateway]).await;
    for offset in [100, 400, 700] {
        // After this time, a client that reads all lists makes the gateway fetch them again.
        sleep(Duration::from_millis(11_000 + offset)).await;
        is_broken.store(true, Ordering::Relaxed);
        assert_ne!(say_hello(&gateway, "m").await.status, 200);
        get(&gateway, SERVERS_PATH).await;
        assert_eq!(gateway.member_status("owner").await.troubles.len(), 1);

        is_broken.store(false, Ordering::Relaxed);
        assert_eq!(say_hello(&gateway, "m").await.status, 200);
        sleep(Duration::from_secs(4)).await;
        let troubles = gateway.member_status("owner").await.troubles;
        assert!(troubles.is_empty(), "offset of {offset} ms: {troubles:?}");
    }
}
