//! The files of a batch: how they are read, how long they stay, and their limits.

use super::{Mesh, form, requests, results_file};
use crate::support::{eventually, kill_and_wait, post_with, wait_for_members};
use hyper::Method;
use lab::servers::scripted::{MockServer, reply_json, text_response};
use serde_json::{Value, json};
use std::fs;
use tempfile::TempDir;

fn file_path(state: &Value, name: &str) -> String {
    format!("/v1/files/{}", state[name].as_str().unwrap())
}

#[tokio::test(start_paused = true)]
async fn the_batch_and_its_errors_stay_if_the_output_is_deleted() {
    let model = MockServer::new(|request, _| {
        if request.json()["messages"][0]["content"] == 1 {
            return reply_json(400, &json!({"error": {"message": "refused"}}));
        }
        text_response("a secret")
    });
    let mesh = Mesh::new(model.await);
    let homes = [(); 2].map(|()| TempDir::new().unwrap());
    let desk = mesh.start("desk", &homes[0], &[]).await;
    let pi = mesh.start("pi", &homes[1], &[&desk]).await;
    wait_for_members(&[&desk, &pi]).await;
    let batch = mesh.hand_in("ana", &desk, 3).await;
    let state = mesh.wait_until_completed("ana", &pi, &batch).await;
    let (output, errors) = (
        file_path(&state, "output_file_id"),
        file_path(&state, "error_file_id"),
    );
    assert_eq!(
        mesh.call("ana", &desk, Method::DELETE, &output)
            .await
            .status,
        200
    );
    let files = [
        results_file(&homes[0], "desk", &batch),
        results_file(&homes[1], "pi", &batch),
    ];
    eventually("both disks lack the answers", async || {
        let has_answers = |file| fs::read_to_string(file).unwrap().contains("a secret");
        !files.iter().any(has_answers)
    })
    .await;

    kill_and_wait(pi).await;
    let pi = mesh.start("pi", &homes[1], &[&desk]).await;
    for node in [&desk, &pi] {
        for path in [&output, &format!("{output}/content")] {
            assert_eq!(mesh.call("ana", node, Method::GET, path).await.status, 404);
        }
        let found = mesh
            .call("ana", node, Method::GET, &format!("{errors}/content"))
            .await;
        assert!(String::from_utf8(found.body).unwrap().contains("refused"));
        let later = mesh.wait_until_completed("ana", node, &batch).await;
        assert_eq!(later["request_counts"], state["request_counts"]);
    }
    for node in [desk, pi] {
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_output_expires_after_its_own_time_and_the_batch_stays() {
    // The retries make the batch last for longer than its output is kept.
    let model = MockServer::new(|_, earlier| match earlier {
        0 => reply_json(503, &json!({"error": {"message": "is loading"}})),
        _ => text_response("yes"),
    });
    let mesh = Mesh::new(model.await);
    let home = TempDir::new().unwrap();
    let node = mesh.start("desk", &home, &[]).await;
    let file = mesh.upload("ana", &node, &requests(1)).await;
    let expiry = json!({"anchor": "created_at", "seconds": 4});
    let new = json!({"input_file_id": file, "endpoint": "/v1/chat/completions", "output_expires_after": expiry});
    let batch = mesh.create("ana", &node, &new).await;
    let state = mesh.wait_until_completed("ana", &node, &batch).await;
    let path = file_path(&state, "output_file_id");
    let output: Value = mesh
        .call("ana", &node, Method::GET, &path)
        .await
        .json()
        .unwrap();
    assert_eq!(
        output["expires_at"],
        state["completed_at"].as_u64().unwrap() + 4
    );
    eventually("the output has expired", async || {
        mesh.call("ana", &node, Method::GET, &path).await.status == 404
    })
    .await;
    mesh.wait_until_completed("ana", &node, &batch).await;
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn an_upload_is_read_in_each_form_in_which_editors_save_it() {
    let mesh = Mesh::new(MockServer::new(|_, _| text_response("yes")).await);
    let home = TempDir::new().unwrap();
    let node = mesh.start("desk", &home, &[]).await;
    let plain = requests(2);
    let marked = format!("\u{feff}{plain}");
    for file in [
        marked.clone().into_bytes(),
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        plain.replace('\n', "\r").into_bytes(),
        plain.replace('\n', "\r\n\u{feff}").into_bytes(),
    ] {
        let file = mesh.post_form("ana", &node, form("", &file)).await;
        let file = &file.json::<Value>().unwrap()["id"];
        let new = json!({"input_file_id": file, "endpoint": "/v1/chat/completions"});
        let batch = mesh.create("ana", &node, &new).await;
        let state = mesh.wait_until_completed("ana", &node, &batch).await;
        assert_eq!(state["request_counts"]["completed"], 2);
    }
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn the_fields_of_a_form_have_a_limit() {
    let mesh = Mesh::new(MockServer::new(|_, _| None).await);
    let home = TempDir::new().unwrap();
    let node = mesh.start("desk", &home, &[]).await;
    let field = |bytes| {
        format!(
            "--x\r\nContent-Disposition: form-data; name=\"note\"\r\n\r\n{}\r\n",
            "a".repeat(bytes)
        )
    };
    for (before, expected) in [
        (field(1_025), "the field note is longer than 1024 bytes"),
        (
            field(1_000).repeat(1_000),
            "more than 1048576 bytes beside its file",
        ),
    ] {
        let answer = mesh.post_form("ana", &node, form(&before, b"")).await;
        let text = String::from_utf8(answer.body).unwrap();
        assert!(answer.status == 413 && text.contains(expected), "{text}");
    }
    let long = mesh
        .post_form("ana", &node, form("", &vec![b'\n'; 3 << 20]))
        .await;
    assert_eq!(long.status, 200);
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn batches_take_no_more_disk_space_than_the_limit() {
    let mut mesh = Mesh::new(MockServer::new(|_, _| None).await);
    mesh.spec = "limits: {batch_disk_bytes: 150000}".to_owned();
    let home = TempDir::new().unwrap();
    let node = mesh.start("desk", &home, &[]).await;
    let first = mesh.upload("ana", &node, &"a".repeat(120_000)).await;
    let refused = mesh.post_form("ana", &node, form("", b"a")).await;
    let text = String::from_utf8(refused.body).unwrap();
    assert!(
        refused.status == 507 && text.contains("batch_disk_bytes"),
        "{text}"
    );
    let body = r#"{"model": "m", "input": "a", "background": true}"#;
    let refused = post_with(&node.url(), "/v1/responses", body, mesh.headers("ana")).await;
    assert_eq!(refused.status, 507);
    mesh.call("ana", &node, Method::DELETE, &format!("/v1/files/{first}"))
        .await;
    mesh.upload("ana", &node, &"a".repeat(100_000)).await;
    node.kill().await;
}
