//! Tests that the data of a client, or one session, is deleted on all nodes, and does not come back with a node that was off.

use crate::support::{
    QUICK, Reports, TestNode, client, eventually, get, post, post_with, run_with_headers,
    wait_for_members,
};
use astromesh_core::api::{DeletionReceipt, NodeDeletion, UsageList};
use astromesh_core::http::Answer;
use astromeshd::Daemon;
use hyper::header::HeaderValue;
use hyper::{HeaderMap, Method};
use lab::servers::scripted::{MockServer, text_response};
use maia::key::{Key, Keys, Scope};
use serde_json::json;
use std::fs;
use tempfile::TempDir;

/// What all nodes have in common.
struct Mesh {
    model: MockServer,
    key: String,
}

impl Mesh {
    async fn new(key: &str) -> Self {
        Self {
            model: MockServer::new(|_, _| text_response("yes")).await,
            key: key.to_owned(),
        }
    }

    /// Starts a node that stores its sessions and its usage in `home`.
    async fn start(&self, name: &str, home: &TempDir, seeds: &[&Daemon]) -> Daemon {
        let mut settings = TestNode::new(name)
            .mesh(QUICK)
            .seeds(seeds)
            .model_server(&self.model)
            .agent("ana", "model: {primary: {provider: p, model: m}}")
            .key(&self.key)
            .home(home)
            .settings();
        settings.usage_file = Some(home.path().join("usage.json"));
        Daemon::start(settings).await.unwrap()
    }

    /// Runs a turn of the session `s`, and returns what the model gets.
    async fn ask(&self, node: &Daemon, query: &str, headers: HeaderMap) -> String {
        let answer = run_with_headers(node, "ana", "s", query, headers).await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
        self.model.requests().pop().unwrap().json().to_string()
    }
}

async fn has_session(node: &Daemon) -> bool {
    node.status().await.node.sessions.kept > 0
}

async fn forget(node: &Daemon, client: &str) -> Vec<NodeDeletion> {
    let body = json!({ "client": client }).to_string();
    let answer = post(node, "/v1/mesh/deletion", &body).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());
    answer.json::<DeletionReceipt>().unwrap().nodes
}

/// The clients that have used models on any node.
async fn clients(node: &Daemon) -> Vec<String> {
    let usage = get(node, "/v1/mesh/usage?days=1").await;
    let totals = usage.json::<UsageList>().unwrap().totals();
    totals.into_iter().map(|row| row.client).collect()
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_off_does_not_bring_back_a_deleted_client() {
    let mesh = Mesh::new("").await;
    let homes = [(); 3].map(|()| TempDir::new().unwrap());
    let desk = mesh.start("desk", &homes[0], &[]).await;
    let pi = mesh.start("pi", &homes[1], &[&desk]).await;
    let laptop = mesh.start("laptop", &homes[2], &[&desk]).await;
    wait_for_members(&[&desk, &pi, &laptop]).await;
    mesh.ask(&desk, "I am Ana", HeaderMap::new()).await;
    eventually("all nodes have the session", async || {
        has_session(&desk).await && has_session(&pi).await && has_session(&laptop).await
    })
    .await;
    laptop.stop().await;
    wait_for_members(&[&desk, &pi]).await;
    let laptop_has = |text: &str| {
        let file = homes[2].path().join("node-laptop/sessions.jsonl");
        fs::read_to_string(file).unwrap().contains(text)
    };
    assert!(laptop_has("I am Ana"));

    let receipt = forget(&pi, "machine:desk").await;
    let names: Vec<_> = receipt.iter().map(|node| node.node.as_str()).collect();
    assert_eq!(names, ["desk", "laptop", "pi"]);
    let [on_desk, on_laptop, on_pi] = &receipt[..] else {
        unreachable!()
    };
    assert_eq!((on_desk.sessions, on_pi.sessions), (1, 1));
    assert!(on_laptop.pending && on_laptop.trouble.is_some());
    for (name, home) in [("desk", &homes[0]), ("pi", &homes[1])] {
        let file = home.path().join(format!("node-{name}/sessions.jsonl"));
        assert!(!fs::read_to_string(file).unwrap().contains("I am Ana"));
    }
    let seen = mesh.ask(&desk, "Who am I?", HeaderMap::new()).await;
    assert!(!seen.contains("I am Ana"), "{seen}");

    let laptop = mesh.start("laptop", &homes[2], &[&pi]).await;
    wait_for_members(&[&desk, &pi, &laptop]).await;
    eventually("the laptop has deleted the session", || {
        !laptop_has("I am Ana")
    })
    .await;
    let seen = mesh.ask(&laptop, "And now?", HeaderMap::new()).await;
    assert!(!seen.contains("I am Ana"), "{seen}");
    assert!(
        seen.contains("Who am I?"),
        "the new conversation goes on: {seen}"
    );
    for node in [desk, pi, laptop] {
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_usage_of_a_node_that_was_off_is_deleted_when_it_is_back() {
    let mesh = Mesh::new("").await;
    let homes = [(); 2].map(|()| TempDir::new().unwrap());
    let question = r#"{"model": "m", "messages": [{"role": "user", "content": "hi"}]}"#;
    let laptop = mesh.start("laptop", &homes[0], &[]).await;
    assert_eq!(
        post(&laptop, "/v1/chat/completions", question).await.status,
        200
    );
    assert_eq!(clients(&laptop).await, ["machine:laptop"]);
    laptop.stop().await;
    let desk = mesh.start("desk", &homes[1], &[]).await;
    forget(&desk, "machine:laptop").await;
    for _ in 0..2 {
        let laptop = mesh.start("laptop", &homes[0], &[&desk]).await;
        eventually("the usage is deleted", async || {
            clients(&laptop).await.is_empty()
        })
        .await;
        laptop.stop().await;
    }
    desk.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_client_deletes_its_own_session_only() {
    let key = Key::generate();
    let mesh = Mesh::new(&key.expose()).await;
    let homes = [(); 2].map(|()| TempDir::new().unwrap());
    let desk = mesh.start("desk", &homes[0], &[]).await;
    let pi = mesh.start("pi", &homes[1], &[&desk]).await;
    wait_for_members(&[&desk, &pi]).await;
    let token = |name, scope| {
        let token = Keys::from(key.clone()).sign_token(name, [scope]).unwrap();
        let token = HeaderValue::from_str(&token).unwrap();
        HeaderMap::from_iter([("x-api-key".parse().unwrap(), token)])
    };
    let delete = async |path: &str, headers: HeaderMap| -> Answer {
        let mut request = hyper::Request::delete(path).body(astromesh_core::http::empty());
        *request.as_mut().unwrap().headers_mut() = headers;
        let answer = client().send_request(&pi.url(), request.unwrap()).await;
        answer.unwrap()
    };
    let (eve, ben) = (token("eve", Scope::Run), token("ben", Scope::Run));
    for client in [&eve, &ben] {
        mesh.ask(&desk, "one", client.clone()).await;
    }
    let path = "/v1/agents/ana/sessions/s";
    assert_eq!(delete(path, token("eve", Scope::Models)).await.status, 403);
    for wrong in ["/v1/agents/a%20b/sessions/s", "/v1/agents/ana/sessions/%ff"] {
        assert_eq!(delete(wrong, eve.clone()).await.status, 400);
    }
    let answer = delete(path, eve.clone()).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());
    let receipt = answer.json::<DeletionReceipt>().unwrap();
    let deleted: Vec<_> = receipt.nodes.iter().map(|node| node.sessions).collect();
    assert_eq!(deleted, [1, 1]);
    for (client, knows_more) in [(eve, false), (ben, true)] {
        let seen = mesh.ask(&pi, "two", client).await;
        assert_eq!(seen.contains("one"), knows_more, "{seen}");
    }
    let body = json!({"client": "ben"}).to_string();
    let answer = post_with(
        &pi.url(),
        "/v1/mesh/deletion",
        &body,
        token("ben", Scope::Run),
    )
    .await;
    assert_eq!(answer.status, 403, "only administrators delete clients");
    for node in [desk, pi] {
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_wrong_request_deletes_nothing() {
    let mesh = Mesh::new("").await;
    let home = TempDir::new().unwrap();
    let node = mesh.start("desk", &home, &[]).await;
    mesh.ask(&node, "one", HeaderMap::new()).await;
    for body in ["", "{}", "[]", r#"{"client":7}"#, r#"{"clients":"a"}"#] {
        let answer = post(&node, "/v1/mesh/deletion", body).await;
        assert_eq!(answer.status, 400, "{body}");
        assert!(!answer.detail().is_empty());
    }
    // Only members send tombstones.
    let hops = HeaderMap::from_iter([("x-astromesh-hops".parse().unwrap(), HeaderValue::from(1))]);
    let body = r#"{"client":"machine:desk"}"#;
    let answer = post_with(&node.url(), "/v1/mesh/deletion", body, hops).await;
    assert_eq!(answer.status, 403);
    let path = "/v1/agents/ana/sessions/other";
    let answer = client().send(&node.url(), Method::DELETE, path, None).await;
    assert_eq!(answer.unwrap().status, 200);
    assert!(
        mesh.ask(&node, "two", HeaderMap::new())
            .await
            .contains("one")
    );
    node.kill().await;
}
