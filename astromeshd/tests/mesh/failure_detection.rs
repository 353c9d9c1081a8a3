//! The failure detector that the settings choose.

use crate::support::{TestNode, eventually, kill_and_wait, wait_for_members};
use astromeshd::Daemon;
use maia::Status;

/// A node whose `dead_timeout` is longer than any test.
async fn start(name: &str, detector: &str, seed: Option<&Daemon>) -> Daemon {
    let times = "gossip_interval: 0.2, failure_timeout: 1.5, dead_timeout: 1h";
    TestNode::new(name)
        .mesh(times)
        .mesh(&format!("failure_detector: {detector}"))
        .seeds(seed.as_slice())
        .start()
        .await
}

#[tokio::test(start_paused = true)]
async fn only_fast_fail_marks_a_killed_node_dead_before_the_dead_timeout() {
    let fixed = start("fixed", "fixed", None).await;
    let fast = start("fast", "fast_fail", Some(&fixed)).await;
    let victim = start("victim", "fixed", Some(&fixed)).await;
    wait_for_members(&[&fixed, &fast, &victim]).await;
    let id = victim.id().clone();
    kill_and_wait(victim).await;
    let status = |by: &Daemon| by.view().unwrap().member(&id).map(|member| member.status);
    eventually("fast_fail marks it dead", || {
        status(&fast) == Some(Status::Dead)
    })
    .await;
    eventually("fixed only suspects it", || {
        status(&fixed) == Some(Status::Suspect)
    })
    .await;
    fast.stop().await;
    fixed.stop().await;
}
