//! A client uses each feature that stores something, and is forgotten. No file of any node then has its name or its texts.

use super::{Mesh, id_in};
use crate::support::{CHAT, PATIENCE, eventually, post_with, settle};
use astromesh_core::api::DeletionReceipt;
use astromesh_core::http::Client;
use astromeshd::Daemon;
use hyper::Method;
use lab::ok_if;
use lab::servers::scripted::{MockServer, text_response};
use maia::tokio::Tls;
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// The files below `path` that contain `text`.
fn files_with(path: &Path, text: &str) -> Vec<PathBuf> {
    if let Ok(entries) = fs::read_dir(path) {
        return entries
            .flatten()
            .flat_map(|it| files_with(&it.path(), text))
            .collect();
    }
    let bytes = fs::read(path).unwrap_or_default();
    Vec::from_iter(
        String::from_utf8_lossy(&bytes)
            .contains(text)
            .then(|| path.to_owned()),
    )
}

/// Each text of the client is its name. Returns the paths of the objects that it has not deleted.
async fn use_each_feature(mesh: &Mesh, name: &str, node: &Daemon) -> Vec<String> {
    let post = async |path: &str, body: serde_json::Value| {
        let answer = post_with(&node.url(), path, &body.to_string(), mesh.headers(name)).await;
        assert_eq!(answer.status, 200, "{path}: {}", answer.detail());
        answer
    };
    let chat = json!({"model": "m", "user": name, "messages": [{"role": "user", "content": name}]});
    let line = json!({"custom_id": name, "method": "POST", "url": CHAT, "body": chat});
    post(CHAT, chat).await;
    post(
        "/v1/agents/ana/run",
        json!({"query": name, "session_id": name}),
    )
    .await;
    let run = json!({"query": name, "session_id": name, "background": true});
    let run = id_in(&post("/v1/agents/ana/run", run).await);
    let response =
        json!({"model": "m", "input": name, "metadata": {"of": name}, "background": true});
    let response = id_in(&post("/v1/responses", response).await);
    let part = "--x\r\nContent-Disposition: form-data; name=";
    let form = format!(
        "{part}\"purpose\"\r\n\r\nbatch\r\n{part}\"file\"; filename=\"{name}\"\r\n\r\n{line}\r\n--x--\r\n"
    );
    let file = id_in(&mesh.post_form(name, node, form.into_bytes()).await);
    let batch = json!({"input_file_id": file, "endpoint": CHAT, "metadata": {"of": name}});
    let batch = mesh.create(name, node, &batch).await;
    mesh.wait_until_completed(name, node, &batch).await;
    let deleted = format!("/v1/files/{}", mesh.upload(name, node, name).await);
    assert_eq!(
        mesh.call(name, node, Method::DELETE, &deleted).await.status,
        200
    );
    vec![
        format!("/v1/runs/{run}"),
        format!("/v1/responses/{response}"),
        format!("/v1/files/{file}"),
        format!("/v1/batches/{batch}"),
    ]
}

#[tokio::test(start_paused = true)]
async fn no_file_of_any_node_has_a_forgotten_client() {
    let mesh = Mesh::new(MockServer::new(|_, _| text_response("yes")).await);
    let home = TempDir::new().unwrap();
    let start = async |name: &str, seeds: &[&Daemon]| {
        let mut settings = mesh.node(name, &home, seeds).settings();
        settings.usage_file = Some(home.path().join(format!("node-{name}/usage.json")));
        Daemon::start(settings).await.unwrap()
    };
    let desk = start("desk", &[]).await;
    let (pi, laptop) = (start("pi", &[&desk]).await, start("laptop", &[&desk]).await);
    settle(&[&desk, &pi, &laptop]).await;
    let deleted = use_each_feature(&mesh, "leaver", &laptop).await;
    let kept = use_each_feature(&mesh, "stayer", &desk).await;
    settle(&[&desk, &pi, &laptop]).await;
    laptop.stop().await;
    let left_on = |node: &str| files_with(&home.path().join(format!("node-{node}")), "leaver");
    for file in ["head.json", "lines", "sessions.jsonl"] {
        assert!(
            left_on("laptop").iter().any(|it| it.ends_with(file)),
            "{file}"
        );
    }

    let administrator = Client::with_key(PATIENCE, Some(Tls::new(&mesh.keys)));
    // The beginning of a name deletes nothing.
    for client in ["leaver", "stay"] {
        let (url, request) = (desk.url(), json!({ "client": client }));
        let receipt: DeletionReceipt = administrator
            .post(&url, "/v1/mesh/deletion", &request)
            .await
            .unwrap();
        assert!(
            receipt
                .nodes
                .iter()
                .all(|it| it.trouble.is_none() || it.node == "laptop")
        );
    }
    let left = [left_on("desk"), left_on("pi")].concat();
    assert!(left.is_empty(), "{left:?}");

    pi.stop().await;
    let (pi, laptop) = (start("pi", &[&desk]).await, start("laptop", &[&desk]).await);
    settle(&[&desk, &pi, &laptop]).await;
    eventually("the laptop has forgotten the client", async || {
        let left = left_on("laptop");
        ok_if(left.is_empty(), format!("{left:?}"))
    })
    .await;
    for node in [&desk, &pi, &laptop] {
        for (client, paths, status) in [("leaver", &deleted, 404), ("stayer", &kept, 200)] {
            for path in paths {
                assert_eq!(
                    mesh.call(client, node, Method::GET, path).await.status,
                    status,
                    "{path}"
                );
            }
        }
    }
    for node in [desk, pi, laptop] {
        node.stop().await;
    }
    let left = files_with(home.path(), "leaver");
    assert!(left.is_empty(), "{left:?}");
    assert!(!files_with(home.path(), "stayer/batch").is_empty());
}
