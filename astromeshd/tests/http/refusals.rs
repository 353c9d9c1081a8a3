//! A client whose token has ended stops, and the record of its request says who was refused and why.

use crate::support::chats::chat;
use crate::support::{CHAT, Reports, TestNode, eventually, header_map, post_with};
use astromesh_core::api::{Refusal, RequestOutcome};
use astromesh_core::clock;
use astromesh_core::http::{Answer, Body, Client};
use astromeshd::Daemon;
use futures_util::stream;
use http_body_util::StreamBody;
use hyper::Response;
use lab::servers::scripted::{MockServer, reply_json};
use maia::key::{Key, Keys, Scope};
use maia::tokio::Tls;
use serde_json::{Value, json};
use std::time::Duration;
use tempfile::TempDir;

/// A node with a key, whose model `m` and agent `slow` never finish an answer.
struct Node {
    daemon: Daemon,
    keys: Keys,
    server: MockServer,
    _home: TempDir,
}

impl Node {
    async fn start(more: &str) -> Self {
        let server = MockServer::with_list(|request, _| {
            if request.path != CHAT {
                return reply_json(200, &json!({"data": [{"id": "m"}]}));
            }
            let response = Response::builder().header("content-type", "text/event-stream");
            response
                .body(Body::new(StreamBody::new(stream::pending())))
                .ok()
        })
        .await;
        let keys = Keys::from(Key::generate());
        let home = TempDir::new().unwrap();
        let node = TestNode::new("desk")
            .api("trust_local: true")
            .provider(&format!("{{name: p, base_url: '{}'}}", server.url("/v1")))
            .agent("slow", "model: {primary: {provider: p, model: m}}")
            .spec(more)
            .key(&keys.expose())
            .home(home.path().join("own"));
        Self {
            daemon: node.start().await,
            keys,
            server,
            _home: home,
        }
    }

    async fn post(&self, path: &str, body: &Value, token: &str) -> Answer {
        let headers = header_map(&[("x-api-key", token)]);
        post_with(&self.daemon.url(), path, &body.to_string(), headers).await
    }

    async fn change_revocations(&self, request: &Value) -> Value {
        let client = Client::with_key(lab::PATIENCE, Some(Tls::new(&self.keys)));
        client
            .post(&self.daemon.url(), "/v1/mesh/revocations", request)
            .await
            .unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn a_trusted_machine_may_send_a_dummy_key_but_no_token_that_has_ended() {
    let node = Node::start("").await;
    node.change_revocations(&json!({"client": "shop"})).await;
    let past = clock::now() - Duration::from_secs(9);
    let revoked = node.keys.sign_token("shop", [Scope::Models]);
    let expired = node
        .keys
        .sign_expiring_token("guest", [Scope::Models], past);
    assert_eq!(
        node.post(CHAT, &chat("echo", "hi"), "sk-none").await.status,
        200
    );
    for (token, client, refusal) in [
        (revoked, "shop", Refusal::Revoked),
        (expired, "guest", Refusal::Expired),
    ] {
        assert_eq!(
            node.post(CHAT, &chat("echo", "hi"), &token.unwrap())
                .await
                .status,
            401
        );
        let records = node
            .daemon
            .request_records(&format!("failed=true&client={client}"))
            .await;
        assert_eq!(records[0].refusal, Some(refusal));
    }
}

#[tokio::test(start_paused = true)]
async fn an_answer_that_an_expiry_cuts_is_refused_and_not_abandoned() {
    let node = Node::start("").await;
    let end = clock::now() + Duration::from_secs(5);
    let token = node
        .keys
        .sign_expiring_token("guest", [Scope::Models], end)
        .unwrap();
    let request = hyper::Request::post(CHAT).header("x-api-key", token);
    let request = request
        .body(astromesh_core::http::full(chat("m", "hi").to_string()))
        .unwrap();
    assert!(
        Client::new(lab::PATIENCE)
            .send_request(&node.daemon.url(), request)
            .await
            .is_err()
    );
    let record = node.daemon.request_records("").await.remove(0);
    assert_eq!(
        (record.outcome, record.refusal),
        (RequestOutcome::Refused, Some(Refusal::Expired))
    );
}

#[tokio::test(start_paused = true)]
async fn a_revocation_ends_a_background_run() {
    let node = Node::start("").await;
    let token = node.keys.sign_token("shop", [Scope::Run]).unwrap();
    let run = node
        .post(
            "/v1/agents/slow/run",
            &json!({"query": "hi", "background": true}),
            &token,
        )
        .await;
    let run: Value = run.json().unwrap();
    assert_eq!(node.daemon.request_records("name=slow").await.len(), 1);
    eventually("it has begun", || {
        node.server
            .requests()
            .iter()
            .any(|request| request.path == CHAT)
    })
    .await;
    node.change_revocations(&json!({"client": "shop"})).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    node.change_revocations(&json!({"client": "shop", "undo": true}))
        .await;
    let request = hyper::Request::get(format!("/v1/runs/{}", run["id"].as_str().unwrap()))
        .header("x-api-key", token);
    let request = request.body(astromesh_core::http::empty()).unwrap();
    let state = Client::new(lab::PATIENCE)
        .send_request(&node.daemon.url(), request)
        .await
        .unwrap();
    let state: Value = state.json().unwrap();
    assert!(
        state["status"] == "failed" && state.to_string().contains("revoked"),
        "{state}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_static_peer_that_is_off_is_not_said_to_learn_a_revocation() {
    let node = Node::start(&format!(
        "peers: [{{name: off, url: 'http://{}'}}]",
        lab::free_address()
    ))
    .await;
    let receipt = node.change_revocations(&json!({"client": "shop"})).await;
    assert_eq!(
        receipt["nodes"][1],
        json!({"node": "off", "trouble": "does not answer"})
    );
}
