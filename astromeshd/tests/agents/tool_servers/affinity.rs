//! A conversation stays on the worker that has its MCP session, unless that does harm.

use super::{agent, ask, model, result};
use crate::support::agent_nodes::gateway;
use crate::support::{CHAT, STEADY, TestNode, post, wait_for_members};
use astromeshd::Daemon;
use futures_util::future::join_all;
use lab::servers::scripted::{MockServer, reply};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

/// Two workers. The MCP server of each answers with the name of its worker.
struct Mesh {
    gateway: Daemon,
    /// The worker whose server answers 502.
    failing: Arc<Mutex<String>>,
    workers: Vec<(Daemon, MockServer)>,
    _model: MockServer,
}

impl Mesh {
    async fn start(has_sessions: bool) -> Self {
        Self::with_slots(has_sessions, 1).await
    }

    async fn with_slots(has_sessions: bool, slots: usize) -> Self {
        let (model, gateway) = (model().await, gateway().await);
        let failing = Arc::new(Mutex::new(String::new()));
        let mut workers = Vec::new();
        for name in ["one", "two"] {
            let failing = Arc::clone(&failing);
            let shop = MockServer::new(move |request, before| {
                if *failing.lock().unwrap() == name {
                    return reply(502, "text/plain", "");
                }
                let is_latest = request.headers.contains_key("mcp-method");
                if has_sessions && is_latest || request.method == "DELETE" {
                    return reply(400, "text/plain", "");
                }
                if request.json()["params"]["arguments"]["item"] == "hang" {
                    return None;
                }
                let mut response = result(request, name)?;
                if request.json()["method"] == "initialize" {
                    response
                        .headers_mut()
                        .insert("mcp-session-id", before.into());
                }
                Some(response)
            })
            .await;
            let file = agent(&shop, "timeout_seconds: 10") + &format!("\n  parallel: {slots}");
            let worker = TestNode::new(name)
                .mesh(STEADY)
                .seed(&gateway)
                .model_server(&model)
                .agent("ana", &file);
            workers.push((worker.start().await, shop));
        }
        wait_for_members(&[&gateway, &workers[0].0, &workers[1].0]).await;
        sleep(Duration::from_secs(8)).await;
        Self {
            gateway,
            failing,
            workers,
            _model: model,
        }
    }

    fn set_failing(&self, worker: &str) {
        worker.clone_into(&mut self.failing.lock().unwrap());
    }

    async fn chat(&self, user: Option<&str>, text: &str) -> String {
        let messages = json!([{"role": "user", "content": text}]);
        let body = json!({"model": "agent/ana", "user": user, "messages": messages});
        let answer = post(&self.gateway, CHAT, &body.to_string()).await;
        let answer: Value = answer.json().unwrap();
        answer["choices"][0]["message"]["content"]
            .as_str()
            .unwrap()
            .to_owned()
    }
}

fn other(worker: &str) -> &'static str {
    if worker == "one" { "two" } else { "one" }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn only_a_long_outage_moves_a_session() {
    let mesh = Mesh::start(true).await;
    let home = ask(&mesh.gateway, "a", "1").await;
    for (seconds, expected) in [
        (9, home.clone()),
        (20, home.clone()),
        (45, format!("{} (lost)", other(&home))),
    ] {
        mesh.set_failing(&home);
        ask(&mesh.gateway, "a", "1").await;
        sleep(Duration::from_secs(seconds)).await;
        for number in 0..8 {
            let new = format!("{seconds}-{number}");
            assert_eq!(ask(&mesh.gateway, &new, "1").await, other(&home));
        }
        mesh.set_failing("");
        assert_eq!(ask(&mesh.gateway, "a", "1").await, expected, "{seconds} s");
        sleep(Duration::from_secs(8)).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn chats_spread_unless_they_have_a_user_and_mcp_sessions() {
    for has_sessions in [true, false] {
        let mesh = Mesh::start(has_sessions).await;
        for (user, is_named) in [(Some("eve"), true), (Some(""), false), (None, false)] {
            let mut workers = BTreeSet::new();
            for _ in 0..24 {
                workers.insert(mesh.chat(user, "1").await);
            }
            assert_eq!(
                workers.len() == 1,
                is_named && has_sessions,
                "{user:?}: {workers:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_chat_goes_elsewhere_while_its_worker_is_full_or_lacks_its_tools() {
    let mesh = Mesh::start(true).await;
    let user = Some("eve");
    let home = mesh.chat(user, "1").await;
    let expect = async |worker: &str| {
        sleep(Duration::from_secs(8)).await;
        for _ in 0..6 {
            assert_eq!(mesh.chat(user, "1").await, worker);
        }
    };
    tokio::join!(mesh.chat(user, "hang"), expect(other(&home)));
    expect(&home).await;
    mesh.set_failing(&home);
    mesh.chat(user, "1").await;
    expect(other(&home)).await;
    mesh.set_failing("");
    expect(&home).await;
}

#[tokio::test(start_paused = true)]
async fn simultaneous_chats_with_one_user_spread() {
    let mesh = Mesh::with_slots(true, 100).await;
    join_all((0..12).map(|_| mesh.chat(Some("app"), "hang"))).await;
    for (_, shop) in &mesh.workers {
        let requests = shop.requests();
        let calls = requests.iter().filter(|it| it.body.contains(r#""hang""#));
        let calls = calls.count();
        assert!((4..=8).contains(&calls), "{calls} of 12");
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_does_not_wait_for_a_server_that_has_stopped() {
    let mut mesh = Mesh::start(true).await;
    let home = ask(&mesh.gateway, "a", "1").await;
    let (_worker, shop) = mesh.workers.remove(usize::from(home == "two"));
    drop(shop);
    sleep(Duration::from_secs(1)).await;
    ask(&mesh.gateway, "a", "1").await;
    sleep(Duration::from_secs(9)).await;
    let expected = format!("{} (lost)", other(&home));
    assert_eq!(ask(&mesh.gateway, "a", "1").await, expected);
}

#[tokio::test(start_paused = true)]
async fn a_worker_keeps_the_chats_of_its_own_clients() {
    let mesh = Mesh::start(true).await;
    for user in 0..12 {
        let messages = json!([{"role": "user", "content": "1"}]);
        let body = json!({"model": "agent/ana", "user": user.to_string(), "messages": messages});
        let answer = post(&mesh.workers[0].0, CHAT, &body.to_string()).await;
        let answer: Value = answer.json().unwrap();
        assert_eq!(answer["choices"][0]["message"]["content"], "one");
    }
}
