//! Tests what a node meets in a container: a folder that is not writable or small, and a key without a reachable seed.

use crate::program;
use crate::support::eventually;
use astromesh_core::http::full;
use astromesh_core::report::mesh_summary::problems;
use hyper::Request;
use lab::{DaemonProcess, wrap};
use maia::key::Key;
use std::process::Command;
use tempfile::TempDir;

/// Starts a node on a free port, with further sections of `spec`.
async fn start(command: Command, sections: &str) -> DaemonProcess {
    let port = lab::free_address().port();
    let spec = format!("  api: {{host: 127.0.0.1, port: {port}}}\n  {sections}\n");
    DaemonProcess::start(command, "pod", &format!("http://127.0.0.1:{port}"), &spec).await
}

/// Uploads a file for batches, and returns the status and the body of the response.
async fn upload(node: &DaemonProcess, bytes: usize) -> (u16, String) {
    let part = "--end\r\nContent-Disposition: form-data; name=";
    let file = "a".repeat(bytes);
    let form = format!(
        "{part}\"purpose\"\r\n\r\nbatch\r\n{part}\"file\"; filename=\"a\"\r\n\r\n{file}\r\n--end--\r\n"
    );
    let request = Request::post("/v1/files")
        .header("content-type", "multipart/form-data; boundary=end")
        .body(full(form));
    let answer = node.client.send_request(&node.url, request.unwrap()).await;
    let answer = answer.unwrap();
    (
        answer.status.as_u16(),
        String::from_utf8(answer.body).unwrap(),
    )
}

#[tokio::test]
async fn a_node_that_cannot_write_says_what_to_mount() {
    // Not even root can make a folder below a file.
    let home = tempfile::NamedTempFile::new().unwrap();
    let mut command = program();
    command.env("HOME", home.path());
    let node = start(command, "").await;
    let advice = format!("Mount a volume at {} ", home.path().display());

    eventually("the log has the advice", || node.logged(&advice).len() == 1).await;
    let warnings = node.status().await.node.warnings;
    assert!(
        warnings.iter().any(|it| it.contains(&advice)),
        "{warnings:?}"
    );
    let (status, body) = upload(&node, 10).await;
    assert!(status == 503 && body.contains(&advice), "{body}");
    let run = r#"{"query": "hello", "background": true}"#;
    let run = node.post("/v1/agents/echo/run", run).await;
    assert!(run.detail().contains(&advice), "{}", run.detail());
}

#[tokio::test]
#[ignore = "needs root and unshare"]
async fn a_full_volume_rejects_files_with_the_reason() {
    let home = TempDir::new().unwrap();
    let mut command = program();
    command.env("HOME", home.path());
    // 16 MiB stay free, which leaves 256 KiB for uploads and the node's own files.
    let mount = r#"mount -t tmpfs -o size=16640k volume "$HOME" && exec "$@""#;
    let command = wrap(&["unshare", "--mount", "sh", "-c", mount, "sh"], &command);
    let node = start(command, "").await;

    let mut accepted = 0;
    let (status, body) = loop {
        match upload(&node, 40_000).await {
            (200, _) => accepted += 1,
            rejection => break rejection,
        }
    };
    assert!((1..=6).contains(&accepted), "{accepted} files: {body}");
    assert!(
        status == 507 && body.contains("give the node a larger volume"),
        "{body}"
    );
}

#[tokio::test]
#[ignore = "needs root and unshare"]
async fn an_idle_node_names_a_full_volume_but_not_a_small_one() {
    for (megabytes, has_file, filler_megabytes, is_named) in [
        (17, false, 17, true),
        (17, true, 2, true),
        (17, false, 2, false),
        (1, false, 1, false),
    ] {
        let home = TempDir::new().unwrap();
        let mut command = program();
        command.env("HOME", home.path());
        let mount = format!(r#"mount -t tmpfs -o size={megabytes}m volume "$HOME" && exec "$@""#);
        let command = wrap(&["unshare", "--mount", "sh", "-c", &mount, "sh"], &command);
        let node = start(command, "").await;
        if has_file {
            assert_eq!(upload(&node, 10).await.0, 200);
        }
        let home = home.path().to_str().unwrap();
        let names_folder = async || node.status().await.node.warnings.concat().contains(home);
        let filler = format!("/proc/{}/root{home}/filler", node.pid());
        let written = std::fs::write(&filler, vec![0; filler_megabytes << 20]);
        assert_eq!(written.is_ok(), filler_megabytes < megabytes);
        assert_eq!(
            names_folder().await,
            is_named,
            "{filler_megabytes} of {megabytes}"
        );
        assert_eq!(node.get("/readyz").await.status, 200);
        std::fs::remove_file(filler).unwrap();
        assert!(!names_folder().await);
    }
}

#[tokio::test]
async fn a_node_with_a_configured_key_is_not_told_to_use_a_code() {
    let mut command = program();
    command.env("ASTROMESH_KEY", Key::generate().expose());
    let node = start(command, "mesh: {enabled: true, seeds: ['127.0.0.1:1']}").await;
    let mut mesh = node.mesh().await;
    let has = |mesh: &_, part| problems(mesh).iter().any(|it| it.text.contains(part));
    assert!(has(&mesh, "seed http://127.0.0.1:1") && !has(&mesh, "--join"));
    // As the node of a machine that has joined by a code.
    mesh.configured = false;
    assert!(has(&mesh, "--join CODE"));
}

#[tokio::test]
async fn a_probe_without_a_token_does_not_mute_the_warning_about_a_refused_client() {
    let mut command = program();
    command.env("ASTROMESH_KEY", Key::generate().expose());
    let node = start(command, "").await;
    for path in ["/api/hello", "/v1/messages"] {
        let answer =
            crate::support::post_with(&node.url, path, "{}", hyper::HeaderMap::new()).await;
        assert_eq!(answer.status, 401);
    }
    eventually("it warns", || !node.logged("was refused").is_empty()).await;
    assert!(node.logged("was refused")[0].contains("/v1/messages"));
}
