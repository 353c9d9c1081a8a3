//! The command `batch`, with a real daemon and a model server that repeats each prompt.

use crate::stage::daemons::run_cli_at;
use crate::stage::{CliOutput, program};
use astromesh_core::config::settings::{Environment, Flags, Settings};
use astromeshd::Daemon;
use lab::servers::scripted::{MockServer, reply_json, text_response};
use serde_json::{Value, json};
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tempfile::TempDir;
use tokio::task::spawn_blocking;

/// A node, its model server, and the folder in which the command runs.
struct Scene {
    node: Daemon,
    model: MockServer,
    /// Until this is set, the server refuses the prompt `bad`, and never answers the prompt `slow`.
    is_repaired: Arc<AtomicBool>,
    folder: TempDir,
}

/// The paths at which the node in `home` stores the results of its batches.
fn result_files(home: &Path) -> Vec<PathBuf> {
    let entries = |folder: PathBuf| fs::read_dir(folder).into_iter().flatten().flatten();
    let lists = entries(home.to_owned()).flat_map(|node| entries(node.path().join("batches")));
    let is_batch = |list: &PathBuf| {
        fs::read_to_string(list.join("head.json")).is_ok_and(|head| head.contains("input_file"))
    };
    let batches = lists.map(|list| list.path()).filter(is_batch);
    batches.map(|batch| batch.join("results")).collect()
}

impl Scene {
    async fn new() -> Self {
        let is_repaired = Arc::new(AtomicBool::new(false));
        let repaired = Arc::clone(&is_repaired);
        let folder = TempDir::new().expect("a folder");
        let home = folder.path().to_owned();
        let model = MockServer::new(move |request, _| {
            let body = request.json();
            let prompt = body["messages"][0]["content"].as_str().unwrap_or_default();
            match (prompt, repaired.load(Ordering::SeqCst)) {
                ("bad", false) => reply_json(400, &json!({"error": {"message": "not now"}})),
                ("slow", false) => None,
                ("break the disk", false) => {
                    for file in result_files(&home) {
                        drop(fs::create_dir(file));
                    }
                    text_response(prompt)
                }
                _ => text_response(prompt),
            }
        })
        .await;
        let (file, url) = (folder.path().join("runtime.yaml"), model.url("/v1"));
        let spec = format!("{{providers: [{{name: p, base_url: '{url}', models: [m]}}]}}");
        let text = format!("apiVersion: astromesh/v1\nkind: RuntimeConfig\nspec: {spec}\n");
        fs::write(&file, text).expect("written");
        let flags = Flags {
            config: Some(file.clone()),
            ..Flags::default()
        };
        lab::seed_nodes();
        let mut settings = Settings::load(&flags, &Environment::empty()).expect("settings");
        (settings.api.host, settings.api.port) = (Ipv4Addr::LOCALHOST.into(), 0);
        settings.environment = settings.environment.with_own_file(file);
        let node = Daemon::start(settings).await.expect("starts");
        Self {
            node,
            model,
            is_repaired,
            folder,
        }
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.folder.path().join(name), content).expect("written");
    }

    /// Runs `batch` with these arguments, which are separated by spaces.
    async fn run(&self, line: &str) -> CliOutput {
        let mut program = program();
        program.env("ASTROMESH_URL", self.node.url().as_str());
        program
            .current_dir(self.folder.path())
            .arg("batch")
            .args(line.split_whitespace());
        let output = spawn_blocking(move || program.output());
        output.await.expect("ends").expect("runs").into()
    }

    async fn batches(&self) -> Value {
        let list: Value = serde_json::from_str(&self.run("--json").await.stdout).expect("JSON");
        list["data"].clone()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_failed_requests_are_retried() {
    let scene = Scene::new().await;
    scene.write("a.csv", "n\none\nbad\ntwo\n");
    let command = "--model m --prompt {n} a.csv";
    let first = scene.run(command).await;
    assert_eq!(
        (first.code, &*first.stdout),
        (1, "n,answer\none,one\nbad,\ntwo,two\n")
    );
    for part in ["1 of 3 requests failed", "not now", "--retry"] {
        assert!(first.stderr.contains(part), "{first:?}");
    }
    scene.is_repaired.store(true, Ordering::SeqCst);
    let before = scene.model.requests().len();
    for command in [&format!("{command} --retry"), command] {
        let next = scene.run(command).await;
        assert_eq!(
            (next.code, &*next.stdout),
            (0, "n,answer\none,one\nbad,bad\ntwo,two\n")
        );
        assert_eq!(scene.model.requests().len(), before + 1);
    }
    let id = first
        .stderr
        .split_whitespace()
        .rfind(|it| it.starts_with("batch_"));
    scene.run(&format!("{} --delete", id.expect("an id"))).await;
    assert_eq!(scene.batches().await, json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_batch_is_reported_and_can_be_completed() {
    let scene = Scene::new().await;
    scene.write("a.txt", "one\nslow\n");
    let cancel = async {
        let mut batch = Value::Null;
        lab::eventually("one request is answered", async || {
            batch = scene.batches().await[0].clone();
            batch["request_counts"]["completed"] == 1
        })
        .await;
        scene
            .run(&format!(
                "{} --cancel",
                batch["id"].as_str().expect("an id")
            ))
            .await
    };
    let (first, _) = tokio::join!(scene.run("--model m a.txt"), cancel);
    assert_eq!(
        (first.code, &*first.stdout),
        (1, "prompt,answer\none,one\nslow,\n")
    );
    assert!(first.stderr.contains("was cancelled"), "{first:?}");
    scene.is_repaired.store(true, Ordering::SeqCst);
    let next = scene.run("--model m a.txt --retry").await;
    assert_eq!(
        (next.code, &*next.stdout),
        (0, "prompt,answer\none,one\nslow,slow\n")
    );
    assert_eq!(scene.model.requests().len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_text_is_read_like_a_table_and_stays_text() {
    let scene = Scene::new().await;
    scene.write("a.txt", b"[INST] T\xfcr\r=1, -2\r\x1b[2J\r");
    let output = scene.run("--model m --encoding windows-1252 a.txt").await;
    let expected = "\u{feff}prompt,answer\n[INST] Tür,[INST] Tür\n\"'=1, -2\",\"'=1, -2\"\n\\u001b[2J,\\u001b[2J\n";
    assert_eq!((output.code, &*output.stdout), (0, expected));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_would_make_wrong_prompts_is_refused_before_anything_is_sent() {
    let scene = Scene::new().await;
    let request =
        r#"{"custom_id": "1", "method": "POST", "url": "/v1/embeddings", "body": {"model": "x"}}"#;
    for (name, content, expected) in [
        (
            "a.txt",
            r#"{"prompt": "hello"}"#,
            "line 1: expected a text in the field custom_id",
        ),
        (
            "a.txt",
            &request.replace("}}", "},}"),
            "line 1: expected a request in JSON",
        ),
        ("a.txt", &format!("[\n{request}\n]"), "array"),
        (
            "a.txt",
            request,
            "the model x, which --model does not replace",
        ),
        ("a.csv", "name,n\na,1\n", "--prompt"),
        ("a.xlsx", "PK\x03\x04", "workbook"),
        ("a.txt", "\n", "no prompts"),
        (
            "a.txt",
            &"a\n".repeat(50_001),
            "more than 50000 prompts: split it",
        ),
    ] {
        scene.write(name, content);
        let output = scene.run(&format!("--model m {name}")).await;
        assert!(
            output.code == 2 && output.stderr.contains(expected),
            "{output:?}"
        );
    }
    assert_eq!(scene.batches().await, json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_waiting_command_says_that_the_node_cannot_store_the_results() {
    let scene = Scene::new().await;
    scene.write("a.txt", "break the disk\n");
    let (home, url) = (scene.folder.path(), scene.node.url());
    let log = home.join("stderr");
    let mut command = program();
    command.env("ASTROMESH_URL", url.as_str()).current_dir(home);
    command
        .args(["batch", "--model", "m", "a.txt"])
        .stdout(Stdio::null());
    command.stderr(fs::File::create(&log).expect("created"));
    let waiting = spawn_blocking(move || command.status());
    let line = format!("cannot store batches in {}", home.display());
    let mentions = || {
        fs::read_to_string(&log)
            .expect("text")
            .matches(&line)
            .count()
    };
    lab::eventually("the command names the folder", || mentions() > 0).await;
    let doctor = run_cli_at(&url, "doctor").await;
    assert!(
        doctor.code == 4 && doctor.stdout.contains(&line),
        "{doctor:?}"
    );

    scene.is_repaired.store(true, Ordering::SeqCst);
    for file in result_files(home) {
        fs::remove_dir(file).expect("removed");
    }
    assert!(waiting.await.expect("ends").expect("runs").success());
    assert_eq!(mentions(), 1);
    assert!(!run_cli_at(&url, "doctor").await.stdout.contains(&line));
}
