//! A program that was written for one model server calls a gateway instead.

use crate::support::provider_node::node;
use crate::support::{Reports, STEADY, TestNode, get, post, post_with, settle, steady_member};
use astromeshd::Daemon;
use hyper::{HeaderMap, Method};
use lab::servers::scripted::{MockServer, reply, reply_json};
use maia::key::{Key, Keys};
use serde_json::{Value, json};
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

const EXTENSIONS: [&str; 6] = [
    "/completion",
    "/infill",
    "/tokenize",
    "/detokenize",
    "/apply-template",
    "/v1/responses/compact",
];

/// It answers each path with what it has got.
async fn server(owner: &'static str, model: &'static str) -> MockServer {
    MockServer::with_list(move |request, _| {
        let answer = if request.path == "/v1/models" {
            json!({"data": [{"id": model, "owned_by": owner}]})
        } else if request.path.starts_with("/props") {
            json!({"total_slots": 2, "model_path": "/srv/private/m.gguf", "lora": [{"path": "C:\\private\\l.bin"}], "got": request.path})
        } else {
            json!({"path": request.path, "body": request.body, "timings": {"cache_n": 1, "prompt_n": 2, "predicted_n": 4}})
        };
        reply_json(200, &answer)
    })
    .await
}

fn provider(name: &str, server: &MockServer, more: &str) -> String {
    format!(
        "{{name: {name}, base_url: '{}', {more}}}",
        server.url("/v1")
    )
}

/// A gateway, and then a node for each provider.
async fn mesh(providers: &[String]) -> Vec<Daemon> {
    let mut nodes = vec![steady_member("gateway", &[], "agents: false, inference: false").await];
    for provider in providers {
        let node = TestNode::new(&format!("node-{}", nodes.len()))
            .mesh(STEADY)
            .seed(&nodes[0])
            .provider(provider)
            .default_stop_delay();
        nodes.push(node.start().await);
    }
    settle(&nodes.iter().collect::<Vec<_>>()).await;
    nodes
}

/// The path and the body that a server has got.
async fn passed_on(node: &Daemon, path: &str, body: &str) -> [String; 2] {
    let answer = post(node, path, body).await;
    assert_eq!(answer.status, 200, "{path}: {}", answer.detail());
    let answer: Value = answer.json().unwrap();
    ["path", "body"].map(|name| answer[name].as_str().unwrap().to_owned())
}

#[tokio::test(start_paused = true)]
async fn the_routes_of_llama_cpp_have_aliases_and_usage_and_show_no_folders() {
    let server = server("llamacpp", "m").await;
    let nodes = mesh(&[provider("p", &server, "models: [{fast: m}]")]).await;
    for path in EXTENSIONS {
        assert_eq!(
            passed_on(&nodes[0], path, r#"{"model": "fast"}"#).await,
            [path, r#"{"model": "m"}"#]
        );
    }
    let usage = nodes[1].get_json("/v1/mesh/usage").await;
    for tokens in ["\"prompt_tokens\":18", "\"completion_tokens\":24"] {
        assert!(usage.to_string().contains(tokens), "{usage}");
    }
    let properties = nodes[0].get_json("/props?model=fast").await;
    assert_eq!(
        properties,
        json!({"total_slots": 2, "model_path": "m.gguf", "lora": [{"path": "l.bin"}], "got": "/props?model=m"})
    );
}

#[tokio::test(start_paused = true)]
async fn a_path_without_its_version_means_what_it_means_to_the_server() {
    for (owner, version) in [("llamacpp", ""), ("vllm", "/v1")] {
        let server = server(owner, "m").await;
        let nodes = mesh(&[provider("p", &server, "")]).await;
        for (path, version) in [
            ("/chat/completions?a=1", "/v1"),
            ("/responses", "/v1"),
            ("/completions", version),
            ("/embeddings", version),
        ] {
            assert_eq!(
                passed_on(&nodes[0], path, r#"{"model": "m"}"#).await[0],
                format!("{version}{path}")
            );
        }
        for path in ["/health", "/models", "/models/m"] {
            assert_eq!(get(&nodes[0], path).await.status, 200, "{path}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_needs_no_model_if_only_one_can_be_meant() {
    let servers = [server("llamacpp", "m").await, server("vllm", "other").await];
    let nodes = mesh(&[
        provider("a", &servers[0], ""),
        provider("b", &servers[0], ""),
        provider("c", &servers[1], "apis: [responses]"),
    ])
    .await;
    for (body, expected) in [
        ("{ }", r#"{"model":"m" }"#),
        (r#"{"n":1}"#, r#"{"model":"m","n":1}"#),
        (r#"{"model":null}"#, r#"{"model":"m"}"#),
    ] {
        assert_eq!(
            passed_on(&nodes[0], "/v1/chat/completions", body).await[1],
            expected
        );
    }
    assert_eq!(get(&nodes[0], "/props").await.status, 200);
    let form = "--x\r\nContent-Disposition: form-data; name=\"file\"\r\n\r\nsound\r\n--x--\r\n";
    let mut headers = HeaderMap::new();
    headers.insert(
        "content-type",
        "multipart/form-data; boundary=x".parse().unwrap(),
    );
    let answer: Value = post_with(&nodes[0].url(), "/v1/audio/transcriptions", form, headers)
        .await
        .json()
        .unwrap();
    assert_eq!(
        answer["body"],
        format!("--x\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nm\r\n{form}")
    );
    let refusal = post(&nodes[0], "/v1/responses", "{}").await;
    assert_eq!(refusal.status, 400);
    assert_eq!(
        refusal.json::<Value>().unwrap()["error"]["message"],
        r#"model: expected the name of a model: one of "m", "other""#
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_server_without_a_route_is_skipped_and_stays_healthy() {
    for (status, body) in [
        (404, "404 page not found"),
        (404, r#"{"error": {"message": "Invalid URL"}}"#),
        (403, ""),
        (200, r#"{"error": "Unexpected endpoint or method."}"#),
    ] {
        let able = server("llamacpp", "m").await;
        let unable = MockServer::with_list(move |request, _| match request.path.as_str() {
            "/v1/models" => reply_json(200, &json!({"data": [{"id": "m"}]})),
            _ => reply(status, "application/json", body),
        })
        .await;
        let nodes = mesh(&[provider("a", &unable, ""), provider("b", &able, "")]).await;
        // In a tie, a node takes its own server.
        for node in [&nodes[1], &nodes[0]] {
            for path in EXTENSIONS {
                passed_on(node, path, "{}").await;
            }
        }
        assert!(unable.requests().iter().any(|it| it.method == Method::POST));
        let status = nodes[1].get_json("/v1/system/status").await;
        let providers = status["providers"].to_string();
        assert!(
            providers.contains("lacks_api") && !providers.contains("\"failed\""),
            "{body}: {providers}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn no_other_path_reaches_a_server() {
    let server = server("llamacpp", "m").await;
    let node = node(&[provider("p", &server, "")], &[]).await;
    passed_on(&node, "/tokenize", "{}").await;
    let before = server.requests().len();
    for path in [
        "/slots",
        "/slots/0?action=erase",
        "/lora-adapters",
        "/models/load",
        "/models/unload",
        "/cors-proxy",
        "/tools",
        "/v1/fine_tuning/jobs",
        "/v1/organization/users",
        "/v1/conversations",
        "/responses/resp_1",
        "/v1/responses/compact/x",
        "/tokenize/",
        "/tokenize/../slots",
        "/props/../slots",
        "/chat/../slots",
        "/mesh/state",
    ] {
        for answer in [
            get(&node, path).await,
            post(&node, path, r#"{"model": "m"}"#).await,
        ] {
            assert!(!answer.status.is_success(), "{path}");
        }
    }
    assert_eq!(post(&node, "/props", "{}").await.status, 405);
    assert_eq!(get(&node, "/completion").await.status, 405);
    for request in &server.requests()[before..] {
        assert!(
            request.method == Method::GET
                && ["/v1/models", "/props"].contains(&request.path.as_str()),
            "{}",
            request.path
        );
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_health_check_needs_no_token() {
    let key = Keys::from(Key::generate()).expose();
    let node = node(&[], &[("ASTROMESH_KEY", &key)]).await;
    for path in EXTENSIONS
        .into_iter()
        .chain(["/completions", "/embeddings", "/chat/completions"])
    {
        assert_eq!(post(&node, path, "{}").await.status, 401, "{path}");
    }
    for (path, status) in [("/props", 401), ("/models", 401), ("/health", 200)] {
        assert_eq!(get(&node, path).await.status, status, "{path}");
    }
}

/// An Ollama with the model `m`. It has these routes for it, and answers all others as its router does.
async fn ollama_with(routes: &'static [&str]) -> MockServer {
    MockServer::with_list(move |request, _| match request.path.as_str() {
        "/v1/models" => reply_json(200, &json!({"data": [{"id": "m", "owned_by": "library"}]})),
        path if routes.contains(&path) => {
            reply_json(200, &json!({"path": path, "body": request.body}))
        }
        _ => reply(404, "text/plain", "404 page not found"),
    })
    .await
}

fn ollama_provider(server: &MockServer) -> String {
    let url = server.url("");
    format!("{{name: home, type: ollama, base_url: '{url}'}}")
}

const LATER_ROUTES_OF_OLLAMA: [&str; 3] = [
    "/v1/systemone",
    "/v1/audio/speech",
    "/v1/audio/translations",
];

#[tokio::test(start_paused = true)]
async fn decisions_and_speech_reach_the_servers_that_have_them() {
    let ollama = ollama_with(&LATER_ROUTES_OF_OLLAMA).await;
    let vllm = server("vllm", "m").await;
    for (provider, paths) in [
        (ollama_provider(&ollama), &LATER_ROUTES_OF_OLLAMA[..]),
        (
            provider("p", &vllm, ""),
            &["/v1/systemone", "/v1/decisions"],
        ),
    ] {
        let nodes = mesh(&[provider]).await;
        for path in paths {
            let body = r#"{"model": "m", "input": "Is it late?"}"#;
            assert_eq!(passed_on(&nodes[0], path, body).await, [*path, body]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_older_ollama_is_named_for_a_route_that_it_lacks_and_stays_healthy() {
    let ollama = ollama_with(&["/v1/embeddings"]).await;
    let nodes = mesh(&[ollama_provider(&ollama)]).await;
    for path in LATER_ROUTES_OF_OLLAMA.into_iter().chain(["/v1/decisions"]) {
        let answer = post(&nodes[0], path, r#"{"model": "m"}"#).await;
        let expected = format!("by {path}: its providers (home) do not offer that API");
        assert_eq!(answer.status, 400, "{path}");
        assert!(answer.detail().contains(&expected), "{}", answer.detail());
    }
    passed_on(&nodes[0], "/v1/embeddings", r#"{"model": "m"}"#).await;
    let status = nodes[1].get_json("/v1/system/status").await;
    assert!(!status["providers"].to_string().contains("\"failed\""));
}

/// Passes connections on to the node at `target`, and turns `/v1/systemone` into a path that no node has.
async fn hide_route(listener: TcpListener, target: SocketAddr) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        connections.spawn(async move {
            let (mut from_client, mut to_client) = client.into_split();
            let (mut from_node, mut to_node) = TcpStream::connect(target).await?.into_split();
            let requests = async {
                let mut buffer = vec![0; 65_536];
                while let read @ 1.. = from_client.read(&mut buffer).await? {
                    let part = String::from_utf8_lossy(&buffer[..read]);
                    let part = part.replace("POST /v1/systemone", "POST /v1/systemtwo");
                    to_node.write_all(part.as_bytes()).await?;
                }
                Ok(0)
            };
            tokio::try_join!(requests, tokio::io::copy(&mut from_node, &mut to_client))
        });
    }
}

#[tokio::test(start_paused = true)]
async fn an_older_node_is_named_for_a_route_that_it_lacks() {
    let server = server("llamacpp", "m").await;
    let gateway = steady_member("gateway", &[], "agents: false, inference: false").await;
    let (listener, address) = (lab::listen(), lab::free_address());
    let older = TestNode::new("older")
        .mesh(STEADY)
        .seed(&gateway)
        .port(address.port())
        .advertise(&format!("http://{}", listener.local_addr().unwrap()))
        .provider(&provider(
            "p",
            &server,
            "models: [m], apis: [chat/completions]",
        ));
    tokio::spawn(hide_route(listener, address));
    let older = older.start().await;
    settle(&[&gateway, &older]).await;

    let answer = post(&gateway, "/v1/systemone", r#"{"model": "m"}"#).await;
    let expected = "by /v1/systemone: its nodes (older) do not offer that API; upgrade them";
    assert!(answer.detail().contains(expected), "{}", answer.detail());
    assert_eq!(answer.status, 400);
    let unknown = post(&gateway, "/v1/systemone", r#"{"model": "x"}"#).await;
    assert_eq!(unknown.status, 404);
    passed_on(&gateway, "/v1/chat/completions", r#"{"model": "m"}"#).await;
}
