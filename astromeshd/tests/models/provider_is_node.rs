//! A provider whose URL leads to a node. vLLM and a node both take port 8000 by default, so this mistake is easy to make.

use crate::support::{CHAT, Reports, STEADY, TestNode, eventually, post};
use astromeshd::Daemon;
use lab::ok_if;
use lab::servers::engine::{Kind, Server};
use lab::servers::raw::{Mock, answer};
use serde_json::json;

async fn member(name: &str, mesh: &str, seed: Option<&Daemon>, provider: &str) -> Daemon {
    TestNode::new(name)
        .mesh(STEADY)
        .mesh(&format!("name: {mesh}"))
        .seeds(seed.as_slice())
        .provider(provider)
        .start()
        .await
}

async fn chat_status(node: &Daemon) -> u16 {
    let body = json!({"model": "m", "messages": [], "test": {"seconds": 0}});
    post(node, CHAT, &body.to_string()).await.status.as_u16()
}

/// Waits until the provider of `node` is reported as the node `name`, and has no model.
async fn wait_for_report(node: &Daemon, name: &str) {
    eventually("the provider is reported", async || {
        let own = node.own_servers().await;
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
    let node = TestNode::new("solo")
        .provider(&format!(
            "{{name: vllm, base_url: 'http://{address}/v1', models: [m]}}"
        ))
        .port(address.port())
        .start()
        .await;
    wait_for_report(&node, "solo").await;
    assert_eq!(chat_status(&node).await, 404);
}

#[tokio::test(start_paused = true)]
async fn a_provider_can_rename_a_model_through_a_member() {
    let server = Server::start(Kind::Vllm, 4).await;
    let gpu = member("gpu", "ours", None, &server.provider("real", "")).await;
    let provider = format!(
        "{{name: names, base_url: '{}/v1', models: [m, gpt-4o: m]}}",
        gpu.url()
    );
    let renaming = member("renaming", "ours", Some(&gpu), &provider).await;
    eventually("the provider has only the new name", async || {
        let list = renaming.servers().await;
        let mut servers = list.nodes.into_iter().flat_map(|node| node.models);
        let server = servers.find(|it| it.name == "names").unwrap();
        let names: Vec<_> = server.models.iter().map(|it| it.id.clone()).collect();
        ok_if(names == ["gpt-4o"] && server.trouble.is_none(), server)
    })
    .await;
    let body = json!({"model": "gpt-4o", "messages": [], "test": {"seconds": 0}});
    assert_eq!(post(&gpu, CHAT, &body.to_string()).await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn a_request_passes_each_provider_once_between_nodes_that_name_each_other() {
    let server = Mock::with(&["m"]).await;
    let too_long = r#"{"error":{"message":"the maximum context length is 8"}}"#;
    server.respond_with(vec![answer(400, too_long)]);
    let (one, other) = (lab::free_address(), lab::free_address());
    let mut nodes = Vec::new();
    for (own, next) in [(one, other), (other, one)] {
        let provider = |name, address| {
            format!("{{name: {name}, base_url: 'http://{address}/v1', models: [m]}}")
        };
        let providers = [provider("own", server.address), provider("site", next)];
        let node = TestNode::new("site").providers(&providers).port(own.port());
        nodes.push(node.start().await);
    }
    assert_eq!(chat_status(&nodes[0]).await, 400);
    let requests = server.requests();
    let marks = requests
        .iter()
        .map(|it| it.headers["cdn-loop"].split(',').count());
    let mut marks: Vec<_> = marks.collect();
    marks.sort_unstable();
    assert_eq!(marks, [1, 2, 3]);
}
