//! What a node makes of the list of a llama.cpp: its aliases, its command line, and its form of `/tokenize`.

use crate::support::{
    CHAT, Reports, STEADY, TestNode, eventually, get, post, settle, steady_member,
};
use astromeshd::Daemon;
use lab::servers::scripted::{MockServer, reply};
use serde_json::{Value, json};

/// A gateway, and a node for each server with this entry in its list. A server answers each request with its entry's id and owner.
async fn mesh(entries: &[Value]) -> (Vec<Daemon>, Vec<MockServer>) {
    let mut nodes = vec![steady_member("gateway", &[], "inference: false").await];
    let mut servers = Vec::new();
    for (number, entry) in entries.iter().cloned().enumerate() {
        let server = MockServer::with_list(move |request, _| {
            let body = match request.path.as_str() {
                "/v1/models" => json!({ "data": [entry] }),
                _ => json!({"model": entry["id"], "owner": entry["owned_by"]}),
            };
            reply(200, "application/json", body.to_string())
        })
        .await;
        let url = server.url("/v1");
        let node = TestNode::new(&format!("n{number}"))
            .mesh(STEADY)
            .seed(&nodes[0])
            .provider(&format!("{{name: p, base_url: '{url}'}}"));
        nodes.push(node.start().await);
        servers.push(server);
    }
    settle(&nodes.iter().collect::<Vec<_>>()).await;
    for entry in entries {
        let path = format!("/v1/models/{}", entry["id"].as_str().unwrap());
        eventually(&path, async || get(&nodes[0], &path).await.status == 200).await;
    }
    (nodes, servers)
}

#[tokio::test(start_paused = true)]
async fn an_alias_names_the_model_of_its_server() {
    let entry =
        |id: &str, alias: &str| json!({"id": id, "aliases": [id, alias], "owned_by": "llamacpp"});
    let (nodes, _servers) = mesh(&[entry("coder", "fim"), entry("talker", "general")]).await;
    for (node, path) in nodes
        .iter()
        .flat_map(|node| [(node, CHAT), (node, "/v1/embeddings")])
    {
        for _ in 0..4 {
            let answer: Value = post(node, path, r#"{"model":"fim"}"#).await.json().unwrap();
            assert_eq!(answer["model"], "coder", "{path} at {}", node.name());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_list_begins_with_a_real_model_and_has_no_command_line() {
    let meta = json!({"llamaswap": {"type": "alias", "token": "hf_invented"}});
    let status = json!({"value": "loaded", "args": ["--hf-token", "hf_invented", "--ctx-size", "8192", "--fit-ctx", "/srv"]});
    let (nodes, _servers) =
        mesh(&[json!({"id": "llama", "owned_by": "llamacpp", "status": status, "meta": meta})])
            .await;
    let list = nodes[0].get_json("/v1/models").await;
    assert_eq!([&list["first_id"], &list["last_id"]], ["llama", "echo"]);
    assert_eq!(
        list["data"][0]["status"],
        json!({"value": "loaded", "args": ["--ctx-size", "8192"]})
    );
    assert_eq!(
        list["data"][0]["meta"],
        json!({"llamaswap": {"type": "alias"}})
    );
    let servers = get(&nodes[0], "/v1/mesh/servers").await.body;
    assert!(!String::from_utf8(servers).unwrap().contains("hf_invented"));
}

#[tokio::test(start_paused = true)]
async fn a_text_is_tokenized_by_a_server_that_reads_its_field() {
    let (mut nodes, _servers) =
        mesh(&["llamacpp", "vllm"].map(|owner| json!({"id": "m", "owned_by": owner}))).await;
    for (field, owner) in [
        ("content", "llamacpp"),
        ("prompt", "vllm"),
        ("messages", "vllm"),
    ] {
        for _ in 0..4 {
            let body = json!({"model": "m", field: "a"}).to_string();
            let answer: Value = post(&nodes[0], "/tokenize", &body).await.json().unwrap();
            assert_eq!(answer["owner"], owner, "{field}");
        }
    }
    nodes.pop().unwrap().kill().await;
    let answer = post(&nodes[0], "/tokenize", r#"{"model":"m","prompt":"a"}"#).await;
    assert!(!answer.status.is_success());
}
