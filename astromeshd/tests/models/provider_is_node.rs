//! A provider whose URL leads to a node. vLLM and a node both take port 8000 by default, so this mistake is easy to make.

use crate::support::chats::CHAT;
use crate::support::{STEADY, eventually, get, post, settings, start_node};
use astromesh_core::api::ServerList;
use astromeshd::Daemon;
use lab::ok_if;
use lab::servers::engine::{Kind, Server};
use serde_json::json;

async fn member(name: &str, mesh: &str, seed: Option<&Daemon>, provider: &str) -> Daemon {
    let seed = seed.map(|seed| seed.url().to_string()).unwrap_or_default();
    start_node(name, &format!("mesh: {{enabled: true, name: {mesh}, {STEADY}, seeds: [{seed}]}}\nproviders: [{provider}]")).await
}

async fn chat_status(node: &Daemon) -> u16 {
    let body = json!({"model": "m", "messages": [], "test": {"seconds": 0}});
    post(node, CHAT, &body.to_string()).await.status.as_u16()
}

/// Waits until the provider of `node` is reported as the node `name`, and has no model.
async fn wait_for_report(node: &Daemon, name: &str) {
    eventually("the provider is reported", async || {
        let list: ServerList = get(node, "/v1/mesh/servers").await.json().unwrap();
        let own = list
            .nodes
            .into_iter()
            .find(|it| it.node == node.name())
            .unwrap();
        let server = own.models.into_iter().find(|it| it.name == "vllm").unwrap();
        let is_reported = server
            .trouble
            .as_ref()
            .is_some_and(|it| it.starts_with(&format!("is the node {name} of this mesh")));
        ok_if(is_reported && server.models.is_empty(), server)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_member_is_no_replica_and_a_node_of_another_mesh_is_one() {
    let server = Server::start(Kind::Vllm, 4).await;
    let gpu = member("gpu", "ours", None, &server.provider("real", "")).await;
    let provider = |more| format!("{{name: vllm, base_url: '{}/v1', {more}}}", gpu.url());
    for (name, more) in [("listed", ""), ("named", "models: [m]")] {
        wait_for_report(
            &member(name, "ours", Some(&gpu), &provider(more)).await,
            "gpu",
        )
        .await;
    }
    let other = member("other", "theirs", None, &provider("")).await;
    eventually("the other mesh uses the model", async || {
        chat_status(&other).await == 200
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_mesh_does_not_send_requests_to_itself() {
    let address = lab::free_address();
    let mut settings = settings(
        "solo",
        &format!("providers: [{{name: vllm, base_url: 'http://{address}/v1', models: [m]}}]"),
    );
    settings.api.port = address.port();
    let node = Daemon::start(settings).await.unwrap();
    wait_for_report(&node, "solo").await;
    assert_eq!(chat_status(&node).await, 404);
}
