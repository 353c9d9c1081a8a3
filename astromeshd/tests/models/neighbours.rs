//! What one client does changes nothing for the others, and vectors for one name come from one model.

use crate::support::provider_node::{KEY, node};
use crate::support::{
    CHAT, QUICK, Reports, TestNode, eventually, post, post_with, wait_for_members,
};
use astromesh_core::http::{Answer, Body, Client};
use astromeshd::Daemon;
use hyper::{HeaderMap, Method, Response};
use lab::ok_if;
use lab::servers::scripted::{MockServer, ReceivedRequest, reply_json, text_response};
use lab::servers::vendors::{ModelServer, model_requests};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;

fn question(text: &str) -> String {
    json!({"model": "m", "messages": [{"role": "user", "content": text}]}).to_string()
}

fn provider_of(answer: &Answer) -> String {
    let name = &answer.headers["x-astromesh-provider"];
    name.to_str().unwrap().to_owned()
}

#[tokio::test(start_paused = true)]
async fn a_client_that_leaves_moves_only_its_own_next_try() {
    // Whichever server gets the first question thinks about it for ever.
    let thinks = Arc::new(AtomicBool::new(true));
    let script = || {
        let thinks = Arc::clone(&thinks);
        move |_: &ReceivedRequest, _| match thinks.swap(false, Ordering::SeqCst) {
            true => None,
            false => text_response("hello"),
        }
    };
    let one = ModelServer::Vllm.start_with(&["m"], script()).await;
    let two = ModelServer::Vllm.start_with(&["m"], script()).await;
    let providers = [("one", &one), ("two", &two)];
    let providers = providers.map(|(name, server)| ModelServer::Vllm.provider(name, server));
    let node = node(&providers, &[KEY]).await;

    let impatient = Client::new(Duration::from_millis(1_500));
    let body = question("never mind").into_bytes();
    let url = node.url();
    let answer = impatient.send(&url, Method::POST, CHAT, Some(body)).await;
    assert!(answer.is_err(), "nobody answers in time");
    let first = match model_requests(&one).is_empty() {
        true => "two",
        false => "one",
    };
    let server = eventually("the request is cancelled", async || {
        let list = node.get_json("/v1/mesh/servers").await;
        let servers = list["nodes"][0]["models"].as_array().unwrap().iter();
        let mut servers = servers.filter(|server| server["name"] == first);
        let server = servers.next().unwrap();
        ok_if(server["active_requests"] == 0, server.clone())
    })
    .await; // Other nodes read these as well.
    assert_eq!(server["pauses"], json!([]), "{server}");
    let again = post(&node, CHAT, &question("never mind")).await;
    assert_eq!(again.status, 200);
    assert_ne!(provider_of(&again), first, "the next try goes elsewhere");
}

/// Like a server for one embedding model, which has no list and ignores the name.
async fn embedder(vector: f64) -> MockServer {
    MockServer::new(move |_, _| vectors(vector)).await
}

fn vectors(vector: f64) -> Option<Response<Body>> {
    let item = json!({"object": "embedding", "index": 0, "embedding": [vector]});
    reply_json(200, &json!({"object": "list", "data": [item]}))
}

#[tokio::test(start_paused = true)]
async fn vectors_of_servers_without_a_list_need_the_name_of_their_model() {
    let (one, two) = (embedder(0.1).await, embedder(0.2).await);
    let provider = |name, server: &MockServer, more: &str| {
        format!("{{name: {name}, base_url: '{}'{more}}}", server.url("/v1"))
    };
    let body = json!({"model": "bge", "input": "a text"}).to_string();
    let uncertain = [provider("one", &one, ""), provider("two", &two, "")];
    let uncertain = node(&uncertain, &[]).await;
    let answer = eventually("the request is ambiguous", async || {
        // Until both have said that they have no list, one of them may answer.
        let answer = post(&uncertain, "/v1/embeddings", &body).await;
        ok_if(answer.status == 400, answer)
    })
    .await;
    let text = String::from_utf8_lossy(&answer.body);
    assert!(
        text.contains("one, two") && text.contains("set `models`"),
        "{text}"
    );
    let named = [
        provider("one", &one, ", models: [e5]"),
        provider("two", &two, ", models: [bge]"),
    ];
    let named = node(&named, &[]).await;
    for _ in 0..4 {
        let answer = post(&named, "/v1/embeddings", &body).await;
        assert_eq!(
            (answer.status.as_u16(), &*provider_of(&answer)),
            (200, "two")
        );
    }
}

/// A node with an Ollama server that has these models. Their digests depend on their places in the list.
async fn with_ollama(name: &str, models: &[&str], seeds: &[&Daemon]) -> (Daemon, MockServer) {
    let server = ModelServer::Ollama
        .start_with(models, |_, _| vectors(0.1))
        .await;
    let node = TestNode::new(name)
        .mesh(QUICK)
        .seeds(seeds)
        .provider(&ModelServer::Ollama.provider("ollama", &server));
    (node.start().await, server)
}

#[tokio::test(start_paused = true)]
async fn an_index_gets_vectors_of_one_file_on_all_nodes() {
    let (one, _first) = with_ollama("one", &["embedder:latest"], &[]).await;
    let (two, _second) = with_ollama("two", &["other", "embedder:latest"], &[&one]).await;
    wait_for_members(&[&one, &two]).await;
    let body = json!({"model": "embedder", "input": "a text"}).to_string();
    let answered_by = async |node: &Daemon| {
        let mut requests = JoinSet::new();
        for _ in 0..8 {
            let (url, body) = (node.url(), body.clone());
            requests.spawn(async move {
                let headers = HeaderMap::new();
                post_with(&url, "/v1/embeddings", &body, headers).await
            });
        }
        let answers = requests.join_all().await.into_iter();
        let nodes = answers.map(|answer| {
            assert_eq!(answer.status, 200, "{}", answer.detail());
            let node = answer.headers["x-astromesh-inference-node"].to_str();
            node.unwrap().to_owned()
        });
        nodes.collect::<BTreeSet<String>>()
    };
    eventually("both nodes choose the same server", async || {
        let (at_one, at_two) = (answered_by(&one).await, answered_by(&two).await);
        ok_if(at_one == at_two && at_one.len() == 1, (at_one, at_two))
    })
    .await;
    // From now on it stays like this.
    let nodes = &answered_by(&one).await | &answered_by(&two).await;
    assert_eq!(nodes.len(), 1, "{nodes:?}");
}
