//! A message that a node has acknowledged gets an answer or an error, also if the node is killed.

use super::channels::{SECRET, send};
use super::protocol::{WITH_MODEL, server};
use crate::support::agent_nodes::http_agent;
use crate::support::{STEADY, TestNode, eventually, post};
use astromesh_core::api::IDEMPOTENCY_KEY;
use astromeshd::Daemon;
use lab::servers::scripted::{MockServer, ReceivedRequest, call_response, reply, text_response};
use serde_json::{Value, json};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::sleep;

/// One process of the node, with servers of its own.
struct Process {
    node: Daemon,
    home: TempDir,
    /// The model, the server of the agent `buyer`, and the tool of the agent `payer`. Only the model responds.
    agents: MockServer,
    callback: MockServer,
}

/// What does not respond.
#[derive(Clone, Copy, PartialEq)]
enum Hangs {
    Nothing,
    Agents,
    Callback,
    /// The model server is off.
    NoServer,
}

/// All questions that a model gets.
fn questions(request: &ReceivedRequest) -> Option<String> {
    let body = request.json();
    let messages = body["messages"].as_array()?.iter();
    let questions = messages.filter(|message| message["role"] == "user");
    let first_lines = questions.filter_map(|message| message["content"].as_str()?.lines().next());
    Some(first_lines.collect::<Vec<_>>().join(" / "))
}

impl Process {
    async fn start(home: TempDir, has_mesh: bool, hangs: Hangs) -> Self {
        let agents = server(move |request| {
            if request.json()["tools"].is_array() {
                return call_response(&[("pay", json!({}))]);
            }
            text_response(&questions(request)?).filter(|_| hangs != Hangs::Agents)
        })
        .await;
        let callback =
            server(move |_| reply(200, "text/plain", "").filter(|_| hangs != Hangs::Callback))
                .await;
        let url = callback.url("/");
        let channel = format!("secret_env: SECRET, callback: {{url: '{url}', allow: [127.0.0.1]}}");
        let tool = format!(
            "{{name: pay, description: pays, url: '{}'}}",
            agents.url("/pay")
        );
        let node = TestNode::new("desk")
            .channels(&format!("chat: {{agent: ana, {channel}}}"))
            .channels(&format!("orders: {{agent: buyer, {channel}}}"))
            .channels(&format!("payments: {{agent: payer, {channel}}}"))
            .agent(
                "payer",
                &format!("{WITH_MODEL}\n  idempotency_key: true\n  tools: [{tool}]"),
            )
            .agent("ana", WITH_MODEL)
            .agent("buyer", &http_agent(&agents, "/buy", ""))
            .variable("SECRET", SECRET)
            .home(&home);
        let node = match hangs {
            Hangs::NoServer => node.provider(&format!(
                "{{name: p, base_url: 'http://{}/v1'}}",
                lab::free_address()
            )),
            _ => node.model_server(&agents),
        };
        let node = if has_mesh { node.mesh(STEADY) } else { node };
        Self {
            node: node.start().await,
            home,
            agents,
            callback,
        }
    }

    async fn send(&self, channel: &str, query: &str) {
        let body = json!({"query": query, "session_id": "s"}).to_string();
        assert_eq!(send(&self.node, channel, &body).await.status, 202);
    }

    fn files(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.home.path().join("node-desk")).unwrap();
        let paths = entries.map(|entry| entry.unwrap().path());
        paths.filter(|path| path.is_file()).collect()
    }

    fn has_text(&self, text: &str) -> bool {
        let mut texts = self.files().into_iter().flat_map(fs::read_to_string);
        texts.any(|found| found.contains(text))
    }

    /// Returns what the disk has at this moment. The tasks of this process would go on to use its own folder.
    async fn kill(self) -> TempDir {
        let home = TempDir::new().unwrap();
        let own = home.path().join("node-desk");
        fs::create_dir(&own).unwrap();
        for path in self.files() {
            fs::copy(&path, own.join(path.file_name().unwrap())).unwrap();
        }
        self.node.kill().await;
        home
    }

    fn runs(&self) -> usize {
        let requests = self.agents.requests().into_iter();
        requests.filter(|it| it.method == "POST").count()
    }

    /// Waits for this many deliveries, and returns those of a channel.
    async fn deliveries(&self, count: usize, channel: &str) -> Vec<Value> {
        eventually("the callback has all", || {
            self.callback.requests().len() >= count
        })
        .await;
        sleep(Duration::from_secs(3)).await;
        let all: Vec<_> = self
            .callback
            .requests()
            .iter()
            .map(ReceivedRequest::json)
            .collect();
        assert_eq!(all.len(), count, "{all:?}");
        all.into_iter()
            .filter(|it| it["channel"] == channel)
            .collect()
    }
}

fn answers(deliveries: &[Value]) -> Vec<&str> {
    let answers = deliveries.iter().map(|it| it["body"]["answer"].as_str());
    answers.map(|answer| answer.unwrap_or("error")).collect()
}

#[tokio::test(start_paused = true)]
async fn the_next_process_answers_in_order_and_repeats_no_run_that_may_have_acted() {
    for has_mesh in [false, true] {
        let first = Process::start(TempDir::new().unwrap(), has_mesh, Hangs::Agents).await;
        for (channel, query) in [
            ("chat", "Friday"),
            ("orders", "a lamp"),
            ("chat", "No, Saturday"),
        ] {
            first.send(channel, query).await;
        }
        let second = Process::start(first.kill().await, has_mesh, Hangs::Nothing).await;
        second.send("chat", "For two").await;
        assert_eq!(
            answers(&second.deliveries(4, "chat").await),
            [
                "Friday",
                "Friday / No, Saturday",
                "Friday / No, Saturday / For two"
            ]
        );
        let order = &second.deliveries(4, "orders").await[0];
        assert_eq!(order["status"], 502, "{order}");
        assert_eq!(order["body"]["may_have_acted"], true, "{order}");
        assert_eq!(second.runs(), 3);

        let third = Process::start(second.kill().await, has_mesh, Hangs::Nothing).await;
        third.deliveries(0, "chat").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_tool_that_recognises_keys_gets_the_same_key_from_the_next_process() {
    let key_of_call = async |process: &Process| {
        let call = async || {
            let mut requests = process.agents.requests().into_iter();
            requests.find(|it| it.path == "/pay")
        };
        eventually("the tool is called", call).await.headers[IDEMPOTENCY_KEY].clone()
    };
    let first = Process::start(TempDir::new().unwrap(), true, Hangs::Nothing).await;
    first.send("payments", "the lamp").await;
    let key = key_of_call(&first).await;
    let second = Process::start(first.kill().await, true, Hangs::Nothing).await;
    assert_eq!(key_of_call(&second).await, key);
}

#[tokio::test(start_paused = true)]
async fn a_message_that_two_processes_have_not_survived_gets_an_error() {
    let first = Process::start(TempDir::new().unwrap(), false, Hangs::Agents).await;
    first.send("chat", "poison").await;
    first.send("chat", "harmless").await;
    let second = Process::start(first.kill().await, false, Hangs::Agents).await;
    eventually("it runs again", || second.runs() == 1).await;
    let third = Process::start(second.kill().await, false, Hangs::Nothing).await;
    assert_eq!(
        answers(&third.deliveries(2, "chat").await),
        ["error", "harmless"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_message_outlasts_a_stop_while_its_model_server_is_off() {
    let first = Process::start(TempDir::new().unwrap(), false, Hangs::Agents).await;
    first.send("chat", "Friday").await;
    let Process { node, home, .. } =
        Process::start(first.kill().await, false, Hangs::NoServer).await;
    sleep(Duration::from_secs(5)).await;
    node.stop().await;
    let third = Process::start(home, false, Hangs::Nothing).await;
    assert_eq!(answers(&third.deliveries(1, "chat").await), ["Friday"]);
}

#[tokio::test(start_paused = true)]
async fn a_run_that_is_repeated_for_its_callback_stays_one_turn() {
    for has_mesh in [false, true] {
        let first = Process::start(TempDir::new().unwrap(), has_mesh, Hangs::Callback).await;
        first.send("chat", "Friday").await;
        eventually("it is answered", || !first.callback.requests().is_empty()).await;
        let second = Process::start(first.kill().await, has_mesh, Hangs::Nothing).await;
        second.send("chat", "For two").await;
        assert_eq!(
            answers(&second.deliveries(2, "chat").await),
            ["Friday", "Friday / For two"]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_deletion_reaches_the_messages_that_wait() {
    let first = Process::start(TempDir::new().unwrap(), true, Hangs::Agents).await;
    for (channel, query) in [
        ("chat", "my name"),
        ("chat", "my diagnosis"),
        ("orders", "a lamp"),
    ] {
        first.send(channel, query).await;
    }
    eventually("both channels have a run", || first.runs() == 2).await;
    assert!(first.has_text("my diagnosis"));
    let body = json!({"client": "channel:chat"}).to_string();
    assert_eq!(
        post(&first.node, "/v1/mesh/deletion", &body).await.status,
        200
    );
    assert!(!first.has_text("my name") && !first.has_text("my diagnosis"));
    assert!(first.has_text("a lamp"));

    sleep(Duration::from_secs(130)).await;
    let deliveries = first.callback.requests().into_iter().map(|it| it.json());
    assert_eq!(deliveries.filter(|it| it["status"] == 410).count(), 1);
    assert_eq!(first.runs(), 2);
}
