//! A silent member delays the shutdown of a node with batches, sessions and usage only for some seconds, and costs none of them.

use super::Mesh;
use crate::support::{eventually, post, wait_for_members};
use astromeshd::Daemon;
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
