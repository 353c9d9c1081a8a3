//! The folders that earlier releases have written open, whole. `tests/released/VERSION/folders/DATE/` has:
//!
//! | name | content |
//! | --- | --- |
//! | `node` | `.astromesh` after `--invite`: a key, a session, usage, a complete batch, an open batch and a background response |
//! | `killed` | from format 8 on: the folder of a node that was killed with a journal of sessions, and with two unanswered messages. From format 9 on, an answer waits there for its callback. |
//! | `jobs` | the folders of two members of `examples/jobs.rs`, and in `ids` each job with its result |
//! | `background.json`, `token` | what the clients of the node have got |
//! | `time` | when all this was recorded, in Unix seconds |

use crate::support::{Reports, TestNode, get, post, post_with};
use astromesh_core::config::settings::{Environment, Flags, Settings};
use astromesh_core::deletion::tombstones::DataId;
use astromeshd::Daemon;
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, HeaderName};
use jiff::Timestamp;
use lab::servers::scripted::{MockServer, text_response};
use lab::{PATIENCE, eventually};
use maia::tokio::{Mesh, identity};
use serde_json::{Value, json};
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::time::timeout;

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(folder).into_iter().flatten();
    entries.map(|entry| entry.unwrap().path())
}

fn recordings() -> Vec<PathBuf> {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/released");
    let recordings = entries(&releases).flat_map(|release| entries(&release.join("folders")));
    let recordings: Vec<_> = recordings.collect();
    assert!(recordings.len() >= 4);
    recordings
}

/// Copies a folder of a recording to `to`, with the dates that it would have if it were recorded now. Otherwise its data would expire.
fn copy_as_of_now(recording: &Path, name: &str, to: &Path) {
    let time = fs::read_to_string(recording.join("time")).unwrap();
    let (then, now) = (time.trim().parse().unwrap(), Timestamp::now());
    let then = Timestamp::from_second(then).unwrap();
    let age_ms = now.as_millisecond() - then.as_millisecond();
    let day = |time: Timestamp| time.to_string()[..10].to_owned();
    // In the time zone of this machine, the day of UTC may not have begun.
    let yesterday = day(now - jiff::SignedDuration::from_hours(24));
    copy(&recording.join(name), to, &|text| {
        let text = add_to_field(&text, "ends", age_ms);
        let text = add_to_field(&text, "accepted_at", age_ms / 1_000);
        // The number of a tombstone has its time in the upper half.
        let deleted = json!(DataId::of_session("helper", "deleted"));
        let text = add_to_field(&text, deleted.as_str().unwrap(), (age_ms / 1_000) << 32);
        add_to_field(&text, "written_at", age_ms).replace(&day(then), &yesterday)
    });
}

fn copy(from: &Path, to: &Path, change: &impl Fn(String) -> String) {
    if from.is_file() {
        return fs::write(to, change(fs::read_to_string(from).unwrap())).unwrap();
    }
    fs::create_dir_all(to).unwrap();
    for entry in entries(from) {
        copy(&entry, &to.join(entry.file_name().unwrap()), change);
    }
}

/// Adds to the number in each JSON field of this name.
fn add_to_field(text: &str, field: &str, amount: i64) -> String {
    let name = format!("\"{field}\":");
    let Some((before, rest)) = text.split_once(&name) else {
        return text.to_owned();
    };
    let (number, after) = rest.split_at(rest.find([',', '}']).unwrap());
    let number = number.parse::<i128>().unwrap() + i128::from(amount);
    let after = add_to_field(after, field, amount);
    format!("{before}{name}{number}{after}")
}

async fn start(recording: &Path, home: &Path, model: &MockServer) -> Daemon {
    let own = home.join(".astromesh");
    copy_as_of_now(recording, "node", &own);
    let file = own.join("runtime.yaml");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace("@HOME@", home.to_str().unwrap())).unwrap();
    let environment = Environment::empty()
        .with("ASTROMESH_NODE_NAME", "one")
        .with("ASTROMESH_FIND_SERVERS", "false")
        .with("OPENAI_BASE_URL", &model.url("/v1"))
        .with_own_file(file);
    lab::seed_nodes();
    let mut settings = Settings::load(&Flags::default(), &environment).unwrap();
    (settings.api.host, settings.api.port) = (Ipv4Addr::LOCALHOST.into(), 0);
    settings.mesh.as_mut().unwrap().find_members = false;
    Daemon::start(settings).await.unwrap()
}

async fn text_of(node: &Daemon, path: &str) -> String {
    let answer = get(node, path).await;
    assert_eq!(answer.status, 200, "{path}: {}", answer.detail());
    String::from_utf8(answer.body.to_vec()).unwrap()
}

/// Waits until both batches are complete, and returns their output files.
async fn batch_output(node: &Daemon) -> String {
    let batches = async || {
        let list = node.get_json("/v1/batches").await;
        list["data"].as_array().unwrap().clone()
    };
    eventually("both batches are complete", async || {
        let batches = batches().await;
        batches.len() == 2 && batches.iter().all(|it| it["status"] == "completed")
    })
    .await;
    let mut output = String::new();
    for batch in batches().await {
        assert_eq!(batch["request_counts"]["failed"], 0);
        let file = batch["output_file_id"].as_str().unwrap();
        output += &text_of(node, &format!("/v1/files/{file}/content")).await;
    }
    output
}

#[tokio::test]
async fn the_folder_of_a_node_opens() {
    for recording in recordings() {
        let read = |name| fs::read_to_string(recording.join(name)).unwrap();
        let model = MockServer::new(|_, _| text_response("a new answer")).await;
        let home = TempDir::new().unwrap();
        let node = start(&recording, home.path(), &model).await;

        let output = batch_output(&node).await;
        assert_eq!(output.lines().count(), 9, "{output}");
        for prompt in ["first", "second", "third"] {
            assert!(output.contains(&format!("answer to {prompt}")), "{output}");
        }
        let background: Value = serde_json::from_str(&read("background.json")).unwrap();
        let path = format!("/v1/responses/{}", background["id"].as_str().unwrap());
        let response = text_of(&node, &path).await;
        assert!(response.contains("answer in the background"), "{response}");
        let usage = text_of(&node, "/v1/mesh/usage?days=30").await;
        assert!(usage.contains(r#""machine:one""#), "{usage}");

        let turn = json!({"query": "which colour?", "session_id": "kept-session"}).to_string();
        let answer = post(&node, "/v1/agents/helper/run", &turn).await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
        let asked = model.requests().pop().unwrap().json().to_string();
        assert!(asked.contains("my colour is green"), "{asked}");

        let token = format!("Bearer {}", read("token").trim());
        let proxy = HeaderName::from_static("x-forwarded-for");
        let headers = HeaderMap::from_iter([
            (AUTHORIZATION, token.parse().unwrap()),
            (proxy, "10.0.0.9".parse().unwrap()),
        ]);
        let chat = r#"{"model": "m", "messages": [{"role": "user", "content": "hi"}]}"#;
        let answer = post_with(&node.url(), "/v1/chat/completions", chat, headers).await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
        node.kill().await;
    }
}

#[tokio::test]
async fn a_folder_that_has_recorded_its_key_does_not_open_without_one() {
    let mut recordings = recordings();
    recordings.retain(|recording| recording.join("node/node-one/key.json").exists());
    assert!(!recordings.is_empty());
    for recording in recordings {
        let home = TempDir::new().unwrap();
        copy_as_of_now(&recording, "node/node-one", &home.path().join("node-one"));
        let settings = TestNode::new("one").home(&home).settings();
        let error = Daemon::start(settings).await.err();
        let error = error.expect("it does not start").to_string();
        assert!(error.contains("mesh.key"), "{error}");
    }
}

#[tokio::test]
async fn the_journal_and_the_messages_of_a_killed_node_open() {
    let mut recordings = recordings();
    recordings.retain(|recording| recording.join("killed").exists());
    assert!(!recordings.is_empty());
    for recording in recordings {
        let home = TempDir::new().unwrap();
        copy_as_of_now(&recording, "killed", home.path());
        let waiting_answers = entries(&home.path().join("node-one"))
            .filter(|file| file.to_string_lossy().ends_with(".answer.json"))
            .count();
        let model = MockServer::new(|_, _| text_response("a new answer")).await;
        let callback = MockServer::new(|_, _| text_response("")).await;
        let callback_setting = format!("{{url: '{}', allow: [127.0.0.1]}}", callback.url("/"));
        let node = TestNode::new("one")
            .model_server(&model)
            .agent("helper", "model: {primary: {provider: p, model: m}}")
            .channels(&format!(
                "chat: {{agent: helper, secret_env: SECRET, callback: {callback_setting}}}"
            ))
            .variable("SECRET", "the-secret-of-the-recorded-channel-chat")
            .home(&home)
            .start()
            .await;
        let last_questions = || {
            let asked = model.requests().pop().unwrap().json();
            let messages = asked["messages"].as_array().unwrap().iter();
            let questions = messages.filter(|message| message["role"] == "user");
            let text = |message: &Value| message["content"].as_str().unwrap().to_owned();
            questions.map(text).collect::<Vec<_>>()
        };
        eventually("each message is answered", || {
            callback.requests().len() == 2 + waiting_answers
        })
        .await;
        let stored_answers = callback.requests().into_iter();
        let stored_answers =
            stored_answers.filter(|it| it.json()["body"]["answer"] == "answer to undelivered");
        assert_eq!(stored_answers.count(), waiting_answers);
        assert_eq!(last_questions(), ["answered", "open 3", "open 4"]);
        for (session, questions) in [
            ("trip", &["Lisbon", "in May", "and?"][..]),
            ("deleted", &["and?"]),
        ] {
            let turn = json!({"query": "and?", "session_id": session}).to_string();
            assert_eq!(
                post(&node, "/v1/agents/helper/run", &turn).await.status,
                200
            );
            assert_eq!(last_questions(), questions);
        }
        node.stop().await;
        let stored = fs::read_to_string(home.path().join("node-one/sessions.jsonl")).unwrap();
        assert!(stored.contains(r#""deleted":{"session "#), "{stored}");
        assert!(!home.path().join("node-one/sessions.damaged").exists());
    }
}

#[tokio::test]
async fn the_folders_of_jobs_open() {
    for recording in recordings() {
        let folders = TempDir::new().unwrap();
        copy_as_of_now(&recording, "jobs", folders.path());
        let (mut seeds, mut members) = (Vec::new(), Vec::new());
        for name in ["a", "b"] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let config = maia::Config::with_seeds(&seeds).unwrap();
            let mesh = Mesh::join(config, identity("worker", address).unwrap());
            let mesh = mesh.await.unwrap();
            tokio::spawn(mesh.serve(listener));
            let jobs = mesh.jobs("reports", folders.path().join(name), async |customer| {
                format!("report of {}\n", String::from_utf8(customer).unwrap())
            });
            members.push((jobs.await.unwrap(), mesh));
            seeds.push(format!("http://{address}"));
        }
        let ids = fs::read_to_string(recording.join("jobs/ids")).unwrap();
        assert_eq!(ids.lines().count(), 3);
        for line in ids.lines() {
            let (id, expected) = line.split_once(' ').unwrap().1.split_once(' ').unwrap();
            let result = timeout(PATIENCE, members[1].0.result(id)).await.unwrap();
            assert_eq!(result.unwrap(), format!("{expected}\n").as_bytes());
        }
    }
}
