//! A silent member delays the shutdown of a node with batches, sessions and usage only for some seconds, and costs none of them.

use super::Mesh;
use crate::support::warnings::warnings_during;
use crate::support::{eventually, post, wait_for_members};
use astromeshd::Daemon;
use futures_util::future::join_all;
use lab::Link;
use lab::servers::scripted::{MockServer, text_response};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

fn stored_requests(usage_file: &Path) -> u64 {
    let text = fs::read_to_string(usage_file).unwrap_or_default();
    let usage: Value = serde_json::from_str(&text).unwrap_or_default();
    let rows = usage["rows"].as_array().into_iter().flatten();
    rows.map(|row| row["requests"].as_u64().unwrap()).sum()
}

#[tokio::test(start_paused = true)]
async fn a_node_stores_its_data_at_once_and_ends_within_8_s_beside_a_silent_member() {
    let mut mesh = Mesh::new(MockServer::new(|_, _| text_response("yes")).await);
    mesh.spec = "api: {trust_local: true}".to_owned();
    mesh.timeouts = "failure_timeout: 15";
    let homes = [(); 3].map(|()| TempDir::new().unwrap());
    let usage_file = homes[0].path().join("usage.json");
    let mut settings = mesh.node("desk", &homes[0], &[]).settings();
    settings.usage_file = Some(usage_file.clone());
    let desk = Daemon::start(settings).await.unwrap();
    for number in 0..3 {
        let run = json!({"query": "hello", "session_id": format!("s{number}")});
        assert_eq!(
            post(&desk, "/v1/agents/ana/run", &run.to_string())
                .await
                .status,
            200
        );
    }
    let shelf = mesh.start("shelf", &homes[1], &[&desk]).await;
    let link = Link::new(Duration::ZERO, 1_000);
    let laptop = mesh.start("laptop", &homes[2], &[&desk]).await;
    let url = format!("http://{}", link.relay_to(laptop.address()));
    laptop.advertise(url.parse().unwrap());
    wait_for_members(&[&desk, &shelf, &laptop]).await;
    sleep(Duration::from_secs(5)).await;

    // The laptop loses its network, and lacks the last file.
    link.pause(Duration::from_secs(600));
    laptop.kill().await;
    let file = mesh.upload("ana", &desk, &super::requests(2)).await;
    assert_eq!(stored_requests(&usage_file), 0);
    let start = Instant::now();
    let stopping = tokio::spawn(desk.stop());
    sleep(Duration::from_millis(100)).await;
    assert_eq!(stored_requests(&usage_file), 3);
    stopping.await.unwrap();
    assert!(
        start.elapsed() < Duration::from_secs(8),
        "{:?}",
        start.elapsed()
    );
    eventually("the other machine has the file", async || {
        let path = format!("/v1/files/{file}");
        mesh.call("ana", &shelf, hyper::Method::GET, &path)
            .await
            .status
            == 200
    })
    .await;
}

/// Three nodes have the copies of a file. A fourth one has joined later, behind a link.
struct Rollout {
    mesh: Mesh,
    old: Vec<Daemon>,
    new: Daemon,
    link: Link,
    file: String,
    _homes: [TempDir; 4],
}

impl Rollout {
    async fn start(stop_timeout_seconds: u64) -> Self {
        let mut mesh = Mesh::new(MockServer::new(|_, _| text_response("yes")).await);
        mesh.spec = format!("limits: {{stop_timeout: {stop_timeout_seconds}}}");
        mesh.timeouts = "failure_timeout: 15";
        let homes = [(); 4].map(|()| TempDir::new().unwrap());
        let desk = mesh.start("desk", &homes[0], &[]).await;
        let shelf = mesh.start("shelf", &homes[1], &[&desk]).await;
        let pi = mesh.start("pi", &homes[2], &[&desk]).await;
        wait_for_members(&[&desk, &shelf, &pi]).await;
        sleep(Duration::from_secs(5)).await;
        let file = mesh.upload("ana", &desk, &super::requests(2)).await;
        let link = Link::new(Duration::ZERO, 1_000);
        let new = mesh.start("new", &homes[3], &[&desk]).await;
        let url = format!("http://{}", link.relay_to(new.address()));
        new.advertise(url.parse().unwrap());
        wait_for_members(&[&desk, &shelf, &pi, &new]).await;
        sleep(Duration::from_secs(5)).await;
        Self {
            mesh,
            old: vec![desk, shelf, pi],
            new,
            link,
            file,
            _homes: homes,
        }
    }
}

/// Stops the nodes together. Returns the whole seconds that this takes, and the number of warnings about batches.
async fn stop_all(nodes: Vec<Daemon>) -> (u64, usize) {
    let start = Instant::now();
    let stops = join_all(nodes.into_iter().map(Daemon::stop));
    let warnings = warnings_during("batches", stops).await;
    (start.elapsed().as_secs(), warnings.len())
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_last_copies_wait_for_a_slow_member() {
    for pause in [6, 25] {
        let rollout = Rollout::start(600).await;
        rollout.link.pause(Duration::from_secs(pause));
        let (seconds, warnings) = stop_all(rollout.old).await;
        let path = format!("/v1/files/{}/content", rollout.file);
        let answer = rollout
            .mesh
            .call("ana", &rollout.new, hyper::Method::GET, &path)
            .await;
        assert_eq!((answer.status.as_u16(), warnings), (200, 0), "{pause} s");
        assert!(
            seconds < pause + 8,
            "{seconds} s after a pause of {pause} s"
        );
        rollout.new.kill().await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_wait_for_a_vanished_member_ends_in_time_with_a_warning() {
    // After 20 s, the member is suspect.
    for (stop_timeout, absent_for, expected) in [(60, 0, 4..8), (60, 20, 4..8), (600, 0, 40..44)] {
        let rollout = Rollout::start(stop_timeout).await;
        rollout.link.pause(Duration::from_secs(600));
        rollout.new.kill().await;
        sleep(Duration::from_secs(absent_for)).await;
        let (seconds, warnings) = stop_all(rollout.old).await;
        assert!(
            expected.contains(&seconds) && warnings == 3,
            "{stop_timeout}, {absent_for}: {warnings} warnings after {seconds} s"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_neither_wait_nor_warn_if_no_member_stays() {
    let mut together = Rollout::start(600).await;
    together.old.push(together.new);
    let ended = stop_all(together.old).await;
    assert!(matches!(ended, (0..=1, 0)), "{ended:?}");

    let alone = Rollout::start(600).await;
    stop_all(alone.old).await;
    assert_eq!(stop_all(vec![alone.new]).await, (0, 0));
}
