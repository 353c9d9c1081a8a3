//! A client gets through a node what it would get from the server itself.

use crate::support::{
    CHAT, Reports, STEADY, TestNode, eventually, header_map, post_json, post_with, say_hello,
    settle,
};
use astromeshd::Daemon;
use hyper::Method;
use lab::servers::scripted::{
    MockServer, ReceivedRequest, reply, reply_json, stream_response, text_response,
};
use serde_json::{Value, json};

/// A server with these entries in its list, which answers each chat.
async fn listing_server(entries: Vec<Value>) -> MockServer {
    MockServer::with_list(move |request, _| match request.path.as_str() {
        "/v1/models" => reply_json(200, &json!({ "data": entries })),
        CHAT => text_response("fine"),
        _ => reply(404, "text/plain", ""),
    })
    .await
}

/// A mesh with a node in front of each server.
async fn mesh(servers: &[&MockServer]) -> Vec<Daemon> {
    let mut nodes: Vec<Daemon> = Vec::new();
    for (number, server) in servers.iter().enumerate() {
        let node = TestNode::new(&format!("n{number}"))
            .mesh(STEADY)
            .seeds(&Vec::from_iter(nodes.first()))
            .provider(&format!("{{name: p, base_url: '{}'}}", server.url("/v1")));
        nodes.push(node.start().await);
    }
    settle(&Vec::from_iter(&nodes)).await;
    eventually("the first node has all lists", async || {
        let list = nodes[0].servers().await;
        let all = list.nodes.iter().flat_map(|node| &node.models);
        let listed = all.filter(|server| server.name == "p" && !server.models.is_empty());
        listed.count() == servers.len()
    })
    .await;
    nodes
}

#[tokio::test(start_paused = true)]
async fn the_list_says_what_a_model_takes_and_nothing_of_its_command_line() {
    let published = json!({
        "architecture": {"input_modalities": ["text", "image"], "output_modalities": ["text"], "modality": "text+image->text"},
        "supported_parameters": ["tools"], "max_input_tokens": 8_000, "max_output_tokens": 500, "max_tokens": 500,
    });
    let mut entry = published.clone();
    entry["id"] = "gemma".into();
    entry["architecture"]["cmd"] = "llama-server --hf-token hf_invented".into();
    let other = listing_server(vec![json!({"id": "other"})]).await;
    let server = listing_server(vec![entry]).await;
    for node in &mesh(&[&other, &server]).await {
        let entry = node.get_json("/v1/models/gemma").await;
        for (name, value) in published.as_object().unwrap() {
            assert_eq!(&entry[name], value, "{name} at {}", node.name());
        }
        let servers = node.get_text("/v1/mesh/servers").await;
        assert!(!servers.contains("hf_invented"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_chat_goes_to_the_llama_swap_that_has_loaded_its_model() {
    let entries = |half: usize| {
        Vec::from_iter((0..12).map(|number| {
            let status = if number / 6 == half { "loaded" } else { "unloaded" };
            json!({"id": format!("m{number}"), "owned_by": "llama-swap", "status": {"value": status}})
        }))
    };
    let desk = listing_server(entries(0)).await;
    let mini = listing_server(entries(1)).await;
    let nodes = mesh(&[&desk, &mini]).await;
    for number in 0..12 {
        let answer = say_hello(&nodes[0], &format!("m{number}")).await;
        assert_eq!(answer.status, 200);
        let node = &answer.headers["x-astromesh-routed-to"];
        assert_eq!(node, &format!("n{}", number / 6), "m{number}");
    }
    // `/props` would load a model.
    for request in desk.requests().into_iter().chain(mini.requests()) {
        let path = request.path.as_str();
        assert!([CHAT, "/v1/models"].contains(&path), "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_model_that_rejects_the_option_for_usage_says_nothing_of_another() {
    let is_rejected = |request: &ReceivedRequest| {
        request.json()["model"] == "strict" && request.body.contains("stream_options")
    };
    for models in [["strict", "lenient"], ["lenient", "strict"]] {
        let server = MockServer::new(move |request, _| match is_rejected(request) {
            true => reply_json(400, &json!({"error": {"message": "unknown field"}})),
            false => stream_response("fine", &[]),
        })
        .await;
        let url = server.url("/v1");
        let provider = format!("{{name: p, base_url: '{url}', models: [strict, lenient]}}");
        let node = TestNode::new("solo").provider(&provider).start().await;
        for model in models.repeat(3) {
            let body = json!({"model": model, "stream": true, "messages": []});
            let status = post_json(&node, CHAT, &body).await.status;
            assert_eq!(status, 200, "{model} of {models:?}");
        }
        let with_option = |model: &str| {
            let requests = server.requests().into_iter().map(|it| it.json());
            let of_model = requests.filter(|it| it["model"] == model);
            Vec::from_iter(of_model.map(|it| it["stream_options"].is_object()))
        };
        assert_eq!(with_option("lenient"), [true; 3], "{models:?}");
        assert_eq!(with_option("strict"), [true, false, false, false]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_sdk_of_anthropic_gets_the_id_of_the_record_or_that_of_the_provider() {
    let server = MockServer::new(|request, _| {
        assert_eq!(request.method, Method::POST);
        let mut response = reply_json(200, &json!({"content": [], "stop_reason": "end_turn"}))?;
        let id = "req_provider".parse().unwrap();
        response.headers_mut().insert("request-id", id);
        Some(response)
    })
    .await;
    let node = TestNode::new("solo").model_server(&server).start().await;
    for (model, status, expected) in [
        ("echo", 200, "ticket"),
        ("unknown", 404, "ticket"),
        ("m", 200, "req_provider"),
    ] {
        let messages = json!([{"role": "user", "content": "hi"}]);
        let body = json!({"model": model, "max_tokens": 9, "messages": messages}).to_string();
        let headers = header_map(&[("x-request-id", "ticket")]);
        let answer = post_with(&node.url(), "/v1/messages", &body, headers).await;
        assert_eq!(answer.status, status, "{model}");
        let ids = Vec::from_iter(answer.headers.get_all("request-id"));
        assert_eq!(ids, [expected], "{model}");
    }
}
