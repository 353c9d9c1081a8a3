//! The answers of a channel wait for a callback that is down, and deletions reach what waits.

use super::channels::{SECRET, send};
use super::protocol::server;
use crate::support::agent_nodes::http_agent;
use crate::support::{STEADY, TestNode, eventually, settle};
use astromesh_core::http::Client;
use astromeshd::Daemon;
use lab::servers::scripted::{MockServer, reply, reply_json};
use maia::key::Key;
use maia::tokio::Tls;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::sleep;

/// A callback that responds with `status`, and to an answer such as `poison 400` with that one. It is also the server of an agent that repeats questions.
struct Callback {
    server: MockServer,
    status: Arc<AtomicU16>,
}

impl Callback {
    async fn new(status: u16) -> Self {
        let status = Arc::new(AtomicU16::new(status));
        let present = Arc::clone(&status);
        let server = server(move |request| match request.path.as_str() {
            _ if request.method != "POST" => reply(200, "text/plain", ""),
            "/run" if request.json()["query"] == "fail" => reply(400, "text/plain", "no"),
            "/run" => reply_json(200, &json!({"answer": request.json()["query"]})),
            _ if let Some((_, rest)) = request.body.split_once("poison ") => {
                reply(rest[..3].parse().unwrap(), "text/plain", "")
            }
            _ => reply(present.load(Ordering::Relaxed), "text/plain", ""),
        });
        let server = server.await;
        Self { server, status }
    }

    fn node(&self, home: &TempDir) -> TestNode {
        let callback = format!("callback: {{url: '{}'}}", self.server.url("/answer"));
        TestNode::new("desk")
            .channels(&format!(
                "chat: {{agent: ana, secret_env: SECRET, {callback}}}"
            ))
            .agent("ana", &http_agent(&self.server, "/run", ""))
            .variable("SECRET", SECRET)
            .home(home)
    }

    fn runs(&self) -> usize {
        self.server
            .requests()
            .iter()
            .filter(|it| it.path == "/run" && it.method == "POST")
            .count()
    }

    /// Accepts answers from now on, and returns those of the next two minutes.
    async fn recover(&self) -> Vec<String> {
        let before = self.server.requests().len();
        self.status.store(200, Ordering::Relaxed);
        sleep(Duration::from_secs(120)).await;
        let requests = self
            .server
            .requests()
            .into_iter()
            .skip(before)
            .filter(|it| it.path == "/answer");
        let answers = requests.map(|it| it.json()["body"]["answer"].as_str().map(str::to_owned));
        answers.flatten().collect()
    }
}

async fn write(node: &Daemon, session: &str, query: &str) {
    let body = json!({"query": query, "session_id": session}).to_string();
    assert_eq!(send(node, "chat", &body).await.status, 202);
}

fn files(home: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(home.join("node-desk")).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    paths.filter(|path| path.is_file()).collect()
}

fn message_bytes(home: &TempDir) -> u64 {
    let mut files = files(home.path());
    files.retain(|path| {
        path.file_name()
            .unwrap()
            .to_str()
            .unwrap()
            .starts_with("message-")
    });
    files.iter().flat_map(fs::metadata).map(|it| it.len()).sum()
}

/// What the disk has at this moment.
fn copy(home: &TempDir) -> TempDir {
    let copy = TempDir::new().unwrap();
    let own = copy.path().join("node-desk");
    fs::create_dir(&own).unwrap();
    for path in files(home.path()) {
        fs::copy(&path, own.join(path.file_name().unwrap())).unwrap();
    }
    copy
}

#[tokio::test(start_paused = true)]
async fn answers_wait_in_their_order_through_an_outage_and_a_kill() {
    for (status, seconds) in [(503, 600), (502, 500), (500, 40)] {
        let (callback, home) = (Callback::new(status).await, TempDir::new().unwrap());
        let node = callback.node(&home).start().await;
        for query in ["1", "2", "3"] {
            write(&node, "s", query).await;
            sleep(Duration::from_secs(1)).await;
        }
        sleep(Duration::from_secs(seconds)).await;
        let after_kill = copy(&home);
        assert_eq!(callback.recover().await, ["1", "2", "3"], "{status}");
        assert_eq!((callback.runs(), message_bytes(&home)), (3, 0));

        let next = Callback::new(status).await;
        let node = next.node(&after_kill).start().await;
        write(&node, "s", "4").await;
        sleep(Duration::from_secs(5)).await;
        assert_eq!(next.recover().await, ["1", "2", "3", "4"], "{status}");
        assert_eq!((next.runs(), message_bytes(&after_kill)), (1, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn answers_on_which_the_callback_fails_hold_up_later_ones_briefly() {
    for (status, has_other_session, seconds) in [
        (400, false, 1),
        (500, false, 65),
        (502, false, 620),
        (502, true, 15),
    ] {
        let (callback, home) = (Callback::new(200).await, TempDir::new().unwrap());
        let node = callback.node(&home).start().await;
        let poison = format!("poison {status}");
        for query in [&poison, &poison, "harmless"] {
            write(&node, "s", query).await;
        }
        for _ in 0..seconds {
            if has_other_session {
                write(&node, "other", "hello").await;
            }
            sleep(Duration::from_secs(1)).await;
        }
        let mut requests = callback.server.requests().into_iter();
        assert!(
            requests.any(|it| it.path == "/answer" && it.body.contains("harmless")),
            "{status}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_error_of_a_run_on_which_the_callback_fails_holds_up_no_answer() {
    for status in [500, 502] {
        let (callback, home) = (Callback::new(status).await, TempDir::new().unwrap());
        let node = callback.node(&home).start().await;
        write(&node, "s", "fail").await;
        write(&node, "s", "harmless").await;
        sleep(Duration::from_secs(2)).await;
        let mut requests = callback.server.requests().into_iter();
        assert!(
            requests.any(|it| it.path == "/answer" && it.body.contains("harmless")),
            "{status}"
        );
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_oldest_answers_make_room_for_new_messages() {
    let (callback, home) = (Callback::new(503).await, TempDir::new().unwrap());
    let node = callback.node(&home).start().await;
    let text = "x".repeat(800_000);
    for number in 0..50 {
        write(&node, "s", &format!("{number:02}{text}")).await;
        sleep(Duration::from_secs(1)).await;
    }
    assert!((60 << 20..=64 << 20).contains(&message_bytes(&home)));
    let answers = callback.recover().await;
    let numbers = Vec::from_iter(answers.iter().map(|it| it[..2].parse::<usize>().unwrap()));
    assert_eq!(numbers, Vec::from_iter(9..50));
}

#[tokio::test(start_paused = true)]
async fn a_deletion_reaches_the_answers_also_if_their_node_is_off() {
    for key in [String::new(), Key::generate().expose()] {
        let member = |node: TestNode| node.mesh(STEADY).key(&key).api("trust_local: true");
        let (callback, home) = (Callback::new(503).await, TempDir::new().unwrap());
        let other = member(TestNode::new("other")).start().await;
        let node = member(callback.node(&home)).seed(&other).start().await;
        settle(&[&node, &other]).await;
        write(&node, "s", "my diagnosis").await;
        sleep(Duration::from_secs(30)).await;
        let after_kill = copy(&home);
        assert!(message_bytes(&after_kill) > 0);

        let keys = key.parse().ok();
        let client = Client::with_key(lab::PATIENCE, keys.as_ref().map(Tls::new));
        let body = json!({"client": "channel:chat"});
        let receipt: Result<Value, _> = client.post(&other.url(), "/v1/mesh/deletion", &body).await;
        receipt.unwrap();
        assert_eq!(message_bytes(&home), 0);
        assert_eq!(callback.recover().await, [""; 0]);
        node.stop().await;

        let next = Callback::new(200).await;
        let _node = member(next.node(&after_kill)).seed(&other).start().await;
        eventually("the files are removed", || message_bytes(&after_kill) == 0).await;
        sleep(Duration::from_secs(10)).await;
        assert!(
            next.server
                .requests()
                .iter()
                .all(|it| !it.body.contains("diagnosis"))
        );
    }
}
