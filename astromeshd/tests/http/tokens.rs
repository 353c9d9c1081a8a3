//! Tests clients whose tokens are no longer accepted while the node runs.

use crate::support::{PATIENCE, QUICK, TestNode, eventually};
use astromeshd::Daemon;
use lab::ok_if;
use maia::key::{Key, Keys, Scope};
use std::fs;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// A response that is being received.
struct Response {
    status: String,
    rest: BufReader<TcpStream>,
}

async fn get(node: &Daemon, path: &str, token: &str) -> Response {
    let mut stream = lab::connect(node.address()).await;
    let request = format!(
        "GET {path} HTTP/1.1\r\nhost: x\r\nx-api-key: {token}\r\nconnection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let (mut rest, mut line) = (BufReader::new(stream), String::new());
    rest.read_line(&mut line).await.unwrap();
    // There is none if the token is revoked while the request is in flight.
    let status = line.get(9..12).unwrap_or_default().to_owned();
    Response { status, rest }
}

impl Response {
    /// Reads until the node closes the connection.
    async fn text(mut self) -> String {
        let mut text = Vec::new();
        let read = timeout(PATIENCE, self.rest.read_to_end(&mut text)).await;
        // A connection may also be reset.
        drop(read.expect("the connection is never closed"));
        String::from_utf8(text).unwrap()
    }
}

/// Asks for the metrics until `holds` is true for the response.
async fn until(node: &Daemon, token: &str, holds: impl Fn(&str, &str) -> bool) {
    eventually("the token has that effect", async || {
        let response = get(node, "/metrics", token).await;
        let status = response.status.clone();
        ok_if(holds(&status, &response.text().await), status)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_client_loses_its_access_when_it_is_revoked_or_its_key_is_removed() {
    let (old, new) = (Key::generate(), Key::generate());
    let folder = TempDir::new().unwrap();
    let key_file = folder.path().join("mesh.key");
    fs::write(&key_file, format!("{},{}", old.expose(), new.expose())).unwrap();
    let variable = ("ASTROMESH_KEY_FILE", key_file.to_str().unwrap());
    let node = TestNode::new("ana")
        .mesh(QUICK)
        .services("agents: false, inference: false")
        .folder(&folder)
        .variables(&[variable])
        .start()
        .await;
    let token = |key: &Key, name| {
        let token = Keys::from(key.clone()).sign_token(name, [Scope::Read]);
        token.unwrap()
    };
    let (lost, late, app) = (token(&new, "lost"), token(&old, "late"), token(&new, "app"));
    let events = async |token| {
        let stream = get(&node, "/v1/mesh/events", token).await;
        assert_eq!(stream.status, "200");
        stream
    };
    let (of_lost, of_late, mut of_app) =
        (events(&lost).await, events(&late).await, events(&app).await);

    let file = folder.path().join("runtime.yaml");
    let text = fs::read_to_string(&file).unwrap();
    let revoked = text.replace("spec:\n", "spec:\n  api: {revoked: [lost]}\n");
    fs::write(&file, &revoked).unwrap();
    until(&node, &lost, |status, _| status == "401").await;
    of_lost.text().await;
    // Without the file, nothing changes.
    fs::remove_file(&file).unwrap();
    let refused = r#"configuration_loads_total{result="refused"} 1"#;
    until(&node, &app, |_, metrics| metrics.contains(refused)).await;
    assert_eq!(get(&node, "/metrics", &lost).await.status, "401");
    fs::write(&file, &text).unwrap();
    until(&node, &lost, |status, _| status == "200").await;

    assert_eq!(get(&node, "/metrics", &late).await.status, "200");
    fs::write(&key_file, new.expose()).unwrap();
    of_late.text().await;
    assert_eq!(get(&node, "/metrics", &late).await.status, "401");

    let mut chunk = [0; 4_096];
    while !String::from_utf8_lossy(&chunk).contains("event: reset") {
        assert_ne!(of_app.rest.read(&mut chunk).await.unwrap(), 0);
    }
    let ended = timeout(std::time::Duration::from_millis(10), of_app.text()).await;
    assert!(ended.is_err(), "other clients keep their streams");
    node.kill().await;
}

/// The handler of SIGHUP reads the settings too, and may be the first to see a change.
#[tokio::test(start_paused = true)]
async fn a_client_is_revoked_although_the_settings_were_read_before_the_node_looked() {
    let (folder, key) = (TempDir::new().unwrap(), Key::generate().expose());
    let keys: Keys = key.parse().unwrap();
    let token = keys.sign_token("ci", [Scope::Read]).unwrap();
    let settings = TestNode::new("solo")
        .api("revoked: []")
        .folder(&folder)
        .key(&key)
        .settings();
    let node = Daemon::start(settings.clone()).await.unwrap();
    until(&node, &token, |status, _| status == "200").await;

    let path = folder.path().join("runtime.yaml");
    let text = fs::read_to_string(&path).unwrap();
    fs::write(&path, text.replace("[]", "[ci]")).unwrap();
    settings.reload().unwrap();
    until(&node, &token, |status, _| status == "401").await;
}
