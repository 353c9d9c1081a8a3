use super::*;
use crate::Daemon;
use astromesh_core::http::{Answer, Client};
use hyper::Method;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use tempfile::TempDir;
use tokio::time::timeout;
use wait::eventually;

/// Only a node that hangs reaches it.
const HANG_TIMEOUT: Duration = Duration::from_secs(120);

async fn start(name: &str, home: &Path, seeds: &[&Daemon]) -> Daemon {
    let seeds: Vec<_> = seeds.iter().map(|seed| seed.url().to_string()).collect();
    let mut settings = Daemon::settings(&[
        ("ASTROMESH_ROLE", "worker"),
        ("ASTROMESH_NODE_NAME", name),
        ("ASTROMESH_SEEDS", &seeds.join(",")),
    ]);
    let own_file = home.join("runtime.yaml");
    settings.environment = settings.environment.with_own_file(own_file);
    settings.usage_file = Some(home.join("usage.json"));
    Daemon::start(settings).await.expect("it starts")
}

async fn send(node: &Daemon, method: Method, path: &str, body: Option<Value>) -> Answer {
    let (client, url) = (Client::new(HANG_TIMEOUT), node.url());
    let body = body.map(|body| body.to_string().into_bytes());
    let answer = client.send(&url, method, path, body).await;
    answer.expect("the node responds")
}

fn has_text(path: &Path, text: &str) -> bool {
    let mut entries = fs::read_dir(path).into_iter().flatten().flatten();
    fs::read_to_string(path).is_ok_and(|content| content.contains(text))
        || entries.any(|entry| has_text(&entry.path(), text))
}

/// The file cannot be replaced any more, as on a full disk: the name of the new one is taken.
fn fill_disk(file: &Path) {
    let next = file.with_extension("next").join("taken");
    fs::create_dir_all(next).expect("it is made");
}

fn forget(client: &str) -> DataToDelete {
    DataToDelete::Client(client.into())
}

#[tokio::test]
async fn a_deletion_comes_after_the_tombstones_that_its_node_lacks() {
    let homes = [(); 2].map(|()| TempDir::new().expect("a folder"));
    let desk = start("desk", homes[0].path(), &[]).await;
    let pi = start("pi", homes[1].path(), &[&desk]).await;
    let knows_other = |node: &Daemon| {
        let view = node.view().expect("it has a mesh");
        view.members.iter().any(|it| it.confirmed && !it.is_local)
    };
    eventually("they meet", || knows_other(&desk) && knows_other(&pi)).await;
    // A node whose clock was ahead has made it. The turns that `pi` stores from now on have greater numbers.
    let ahead = u64::from(u32::MAX - 9) << 32;
    let tombstones = serde_json::from_value(json!({"session 0": ahead}));
    let request = DeletionRequest {
        data: None,
        tombstones: tombstones.expect("a tombstone"),
    };
    pi.app.agents.delete(request).await;
    // A busy disk can make `pi` miss the timeout, and then the deletion is not confirmed.
    let is_confirmed = |outcome: Outcome| {
        let confirmed = outcome.nodes.iter().filter(|node| node.trouble.is_none());
        confirmed.count() == 2
    };
    let deleting =
        async { while !is_confirmed(delete_everywhere(&desk.app, forget("eve")).await) {} };
    let deleted = timeout(HANG_TIMEOUT, deleting).await;
    deleted.expect("both nodes confirm it");
    for node in [&desk, &pi] {
        assert!(node.app.context.deletions.all().number(&forget("eve").id()) > ahead);
    }
}

#[tokio::test]
async fn a_tombstone_is_on_the_disk_when_it_is_confirmed() {
    let home = TempDir::new().expect("a folder");
    let node = start("desk", home.path(), &[]).await;
    let answer = send(&node, Method::DELETE, "/v1/agents/ana/sessions/s", None).await;
    assert_eq!(answer.status, 200);
    let tombstones = serde_json::to_string(&node.app.context.deletions.all()).expect("it is JSON");
    assert!(tombstones.contains("session"));
    assert!(has_text(home.path(), &tombstones));
}

#[tokio::test]
async fn a_deletion_that_a_node_cannot_store_is_not_confirmed() {
    let home = TempDir::new().expect("a folder");
    let node = start("desk", home.path(), &[]).await;
    let file = home.path().join("node-desk/sessions.jsonl");
    eventually("the file is written", || file.exists()).await;
    fill_disk(&file);
    fs::write(&file, r#"{"written_at":0}"#).expect("it has no spare space now");
    let path = "/v1/agents/ana/sessions/s";
    let answer = send(&node, Method::DELETE, path, None).await;
    assert_eq!(answer.status, 503);
    let expected = "the session is not deleted on desk: cannot write its session file";
    assert!(answer.detail().starts_with(expected), "{}", answer.detail());

    fs::remove_dir_all(file.with_extension("next")).expect("it is there");
    assert_eq!(send(&node, Method::DELETE, path, None).await.status, 200);
}

#[tokio::test]
async fn usage_is_deleted_on_a_full_disk() {
    let home = TempDir::new().expect("a folder");
    let node = start("desk", home.path(), &[]).await;
    for client in ["eve", "ben"] {
        let mut request = node.app.models.usage.begin(client.into(), "m");
        request.begin();
        request.answered(1, 1);
    }
    usage::save(&node.app).await;
    let file = home.path().join("usage.json");
    assert!(has_text(&file, "\"eve\""));
    fill_disk(&file);
    let outcome = delete_everywhere(&node.app, forget("eve")).await;
    assert_eq!((outcome.failure, outcome.nodes[0].requests), (None, 1));
    let stored = start("desk", home.path(), &[]).await;
    let stored = &stored.app.models.usage;
    let rows = stored.read(2).rows;
    assert!(rows.iter().map(|row| &row.client).eq(["ben"]), "{rows:?}");
    assert_eq!(stored.deleted(), node.app.context.deletions.all());
}

#[tokio::test]
async fn a_node_that_was_off_deletes_the_background_runs_of_a_deleted_client() {
    let homes = [(); 2].map(|()| TempDir::new().expect("a folder"));
    let submit = async |node: &Daemon, query: &str| {
        let body = Some(json!({"query": query, "background": true}));
        let answer = send(node, Method::POST, "/v1/agents/echo/run", body).await;
        assert!(answer.status.is_success(), "{}", answer.detail());
    };
    let laptop = start("laptop", homes[0].path(), &[]).await;
    submit(&laptop, "my diagnosis").await;
    laptop.stop().await;
    let desk = start("desk", homes[1].path(), &[]).await;
    delete_everywhere(&desk.app, forget("machine:laptop")).await;

    let laptop = start("laptop", homes[0].path(), &[&desk]).await;
    let is_stored = |text: &str| homes.iter().any(|home| has_text(home.path(), text));
    eventually("the run is deleted", || !is_stored("my diagnosis")).await;
    // The replica of `desk` can be deleted first. In the second of a deletion, only a node that knows of it tells later runs from earlier ones.
    let has_tombstone = || {
        laptop
            .app
            .context.deletions.all()
            .number(&forget("machine:laptop").id())
            > 0
    };
    eventually("the laptop knows of the deletion", has_tombstone).await;
    delete_here(&laptop.app, DeletionRequest::default()).await;
    submit(&laptop, "a new question").await;
    for node in [&laptop, &desk] {
        delete_everywhere(&node.app, forget("eve")).await;
    }
    assert!(is_stored("a new question"), "later runs remain");
}

#[tokio::test]
async fn a_deleted_run_leaves_no_header_on_the_disk() {
    let home = TempDir::new().expect("a folder");
    let node = start("desk", home.path(), &[]).await;
    let body = astromesh_core::http::full(r#"{"query": "hi", "background": true}"#);
    let request = hyper::Request::post("/v1/agents/echo/run").header("idempotency-key", "order-17");
    let request = request.body(body).expect("it is valid");
    let (client, url) = (Client::new(HANG_TIMEOUT), node.url());
    let answer = client.send_request(&url, request).await;
    let run: Value = answer.expect("it responds").json().expect("it is JSON");
    assert!(has_text(home.path(), "order-17"));
    let path = format!("/v1/runs/{}", run["id"].as_str().expect("it has an id"));
    assert_eq!(send(&node, Method::DELETE, &path, None).await.status, 200);
    assert!(!has_text(home.path(), "order-17"));
}
