//! A node whose name follows the host name keeps its data, and its programs keep their client name.

use crate::support::{QUICK, Reports, TestNode, eventually, post, run_in_session, settle};
use astromesh_core::api::UsageList;
use astromeshd::Daemon;
use serde_json::{Value, json};
use std::fs;
use tempfile::TempDir;

fn on_host(name: &str, home: &TempDir) -> TestNode {
    let node = TestNode::on_host(name).home(home);
    node.agent("helper", "model: {primary: {provider: echo}}")
}

/// Stores a session, usage and a background run, and returns the path of that run.
async fn store(node: &Daemon) -> String {
    let answer = run_in_session(node, "helper", "trip", "Lisbon").await;
    assert_eq!(answer.status, 200, "{}", answer.detail());
    let body = json!({"query": "later", "background": true}).to_string();
    let run: Value = post(node, "/v1/agents/echo/run", &body)
        .await
        .json()
        .unwrap();
    format!("/v1/runs/{}", run["id"].as_str().unwrap())
}

async fn clients(node: &Daemon) -> Vec<String> {
    let usage: UsageList = serde_json::from_value(node.get_json("/v1/mesh/usage").await).unwrap();
    usage.totals().into_iter().map(|row| row.client).collect()
}

async fn has_run(node: &Daemon, path: &str) -> bool {
    node.get_json(path).await["id"].is_string()
}

#[tokio::test(start_paused = true)]
async fn a_new_host_name_changes_nothing_that_is_stored() {
    for is_in_mesh in [false, true] {
        let home = TempDir::new().unwrap();
        let start = async |name| match is_in_mesh {
            true => on_host(name, &home).mesh(QUICK).start().await,
            false => on_host(name, &home).start().await,
        };
        let node = start("desk").await;
        let run = store(&node).await;
        node.stop().await;
        for name in ["desk.lan", "studio", "desk"] {
            let node = start(name).await;
            assert_eq!(node.name(), name);
            assert_eq!(node.status().await.node.sessions.kept, 1);
            eventually("it has the run", async || has_run(&node, &run).await).await;
            store(&node).await;
            assert_eq!(clients(&node).await, ["machine:desk"]);
            node.stop().await;
        }
        assert_eq!(fs::read_dir(&home).unwrap().count(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_machine_that_gets_the_former_host_name_is_another_client() {
    let homes = [(); 2].map(|()| TempDir::new().unwrap());
    let node = on_host("desk", &homes[0]).mesh(QUICK).start().await;
    let run = store(&node).await;
    node.stop().await;
    let studio = on_host("studio", &homes[0]).mesh(QUICK).start().await;
    let desk = on_host("desk", &homes[1]).mesh(QUICK).seed(&studio);
    let desk = desk.start().await;
    settle(&[&studio, &desk]).await;
    assert!(has_run(&studio, &run).await && !has_run(&desk, &run).await);
    for node in [studio, desk] {
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_does_not_start_beside_a_folder_that_may_be_its_own() {
    let home = TempDir::new().unwrap();
    let node = on_host("desk", &home).start().await;
    store(&node).await;
    node.stop().await;
    // Release 0.2.0 has no such file.
    fs::remove_file(home.path().join("node-desk/owner.json")).unwrap();
    let error = Daemon::start(on_host("studio", &home).settings()).await;
    let error = error.unwrap_err().to_string();
    assert!(error.contains("node-desk"), "{error}");
    assert_eq!(fs::read_dir(&home).unwrap().count(), 1);
    let node = TestNode::new("desk").home(&home).start().await;
    assert_eq!(node.status().await.node.sessions.kept, 1);
    node.kill().await;
}
