//! The record of a refused request says who has refused it.

use crate::support::chats::chat;
use crate::support::{
    CHAT, Reports, STEADY, TestNode, bearer, eventually, get_with, post_with, say_hello, settle,
};
use astromesh_core::api::{Refusal, RequestList};
use astromesh_core::report::request_steps::place;
use astromeshd::Daemon;
use lab::servers::scripted::{MockServer, reply_json};
use maia::key::{Key, Keys, Scope};
use serde_json::json;

#[tokio::test(start_paused = true)]
async fn the_replica_of_a_record_is_not_a_node_that_lacks_the_model() {
    let server = MockServer::new(|_, _| {
        let message = "request (9000 tokens) exceeds the available context size (4096 tokens)";
        let error = json!({"type": "exceed_context_size_error", "message": message});
        reply_json(400, &json!({ "error": error }))
    })
    .await;
    let mut nodes: Vec<Daemon> = Vec::new();
    for (name, model) in [("shelf", "other"), ("desk", "m"), ("mini", "m")] {
        let url = server.url("/v1");
        let node = TestNode::new(name)
            .mesh(STEADY)
            .seeds(&Vec::from_iter(nodes.first()))
            .provider(&format!(
                "{{name: p, base_url: '{url}', models: [{model}]}}"
            ));
        nodes.push(node.start().await);
    }
    settle(&Vec::from_iter(&nodes)).await;
    eventually("the model is listed", async || {
        nodes[0].servers().await.by_model().get("m").map(Vec::len) == Some(2)
    })
    .await;
    assert_eq!(say_hello(&nodes[0], "m").await.status, 400);
    let record = nodes[0].request_records("").await.remove(0);
    let replica = place(&record).unwrap();
    assert!(["desk/p", "mini/p"].contains(&&*replica), "{record:?}");
}

#[tokio::test(start_paused = true)]
async fn a_chat_with_an_agent_without_the_scope_is_among_the_failed_requests() {
    let keys = Keys::from(Key::generate());
    let node = TestNode::new("solo").key(&keys.expose()).start().await;
    let app = bearer(&keys.sign_token("app", [Scope::Models]).unwrap());
    for (model, status) in [("echo", 200), ("agent/echo", 403)] {
        let body = chat(model, "hi").to_string();
        let answer = post_with(&node.url(), CHAT, &body, app.clone()).await;
        assert_eq!(answer.status, status);
    }
    let operator = bearer(&keys.sign_token("operator", [Scope::Read]).unwrap());
    let failed = get_with(&node, "/v1/mesh/requests?failed=true", operator).await;
    let failed = failed.json::<RequestList>().unwrap().requests;
    let failed = Vec::from_iter(failed.iter().map(|it| (&*it.client, &*it.name, it.refusal)));
    assert_eq!(failed, [("app", "agent/echo", Some(Refusal::MissingScope))]);
}
