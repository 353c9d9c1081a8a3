//! A client sends a document where a name belongs. The node refuses it, and repeats only a line.

use crate::support::{CHAT, QUICK, TestNode, client, post, post_json, post_with};
use astromesh_core::http::{Answer, full};
use astromesh_core::model_api::ModelApi;
use astromeshd::Daemon;
use hyper::header::{CONTENT_TYPE, HeaderMap};
use hyper::{Method, Request};
use lab::servers::scripted::{MockServer, text_response};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Starts a node whose only model has a name of the greatest length.
async fn start() -> (Daemon, MockServer, TempDir) {
    let server = MockServer::new(|_, _| text_response("yes")).await;
    let home = TempDir::new().unwrap();
    let node = TestNode::new("ana")
        .mesh(QUICK)
        .provider(&format!(
            "{{name: p, base_url: '{}', models: [{}]}}",
            server.url("/v1"),
            "m".repeat(1_024)
        ))
        .home(&home)
        .start()
        .await;
    (node, server, home)
}

/// Sends a request in which a long text takes the place of each `LONG`.
async fn send(node: &Daemon, method: &str, path: &str, header: Option<&str>, body: &str) -> Answer {
    let long = "x".repeat(3_000);
    let mut request = Request::builder()
        .method(method.replace("LONG", &long).as_str())
        .uri(path.replace("LONG", &long));
    if let Some(name) = header {
        request = request.header(name, &long);
    }
    let request = request.body(full(body.replace("LONG", &long))).unwrap();
    client().send_request(&node.url(), request).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn the_name_of_a_model_has_a_limit_in_each_api() {
    let (node, server, _home) = start().await;
    let name = "m".repeat(1_025);
    let mut answers = Vec::new();
    for api in ModelApi::ALL {
        let answer = if api.only_reads() {
            let path = format!("{}?model={name}", api.path());
            client()
                .send(&node.url(), Method::GET, &path, None)
                .await
                .unwrap()
        } else {
            post_json(&node, api.path(), &json!({"model": name})).await
        };
        answers.push(answer);
    }
    answers.push(post_json(&node, "/api/show", &json!({"name": name})).await);
    let form =
        format!("--x\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\n{name}\r\n--x--\r\n");
    let kind = "multipart/form-data; boundary=x".parse().unwrap();
    let headers = HeaderMap::from_iter([(CONTENT_TYPE, kind)]);
    answers.push(post_with(&node.url(), "/v1/audio/transcriptions", &form, headers).await);
    for answer in answers {
        let body = String::from_utf8(answer.body).unwrap();
        assert_eq!(answer.status, 400, "{body}");
        assert!(body.contains("at most 1024 bytes, found 1025"), "{body}");
    }
    assert_eq!(server.requests().len(), 0);
    let longest = json!({"model": name[1..], "messages": []}).to_string();
    assert_eq!(post(&node, CHAT, &longest).await.status, 200);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn no_error_repeats_more_than_a_line() {
    let (node, _server, _home) = start().await;
    let mut requests = Vec::new();
    let document: Value = serde_json::from_str(include_str!("../../../docs/openapi.json")).unwrap();
    let mut paths = vec![
        "/LONG".to_owned(),
        "/api/LONG".to_owned(),
        "/v1/mesh/LONG".to_owned(),
    ];
    for path in document["paths"].as_object().unwrap().keys() {
        let parts = path
            .split('/')
            .map(|part| if part.starts_with('{') { "LONG" } else { part });
        paths.push(parts.collect::<Vec<_>>().join("/"));
    }
    // The first has no end, and the second acts on the machine.
    paths.retain(|path| path != "/v1/mesh/events" && path != "/v1/mesh/sleep");
    let queries: Vec<_> = paths
        .iter()
        .flat_map(|path| {
            ["LONG", "limit", "after", "order", "name"].map(|name| format!("{path}?{name}=LONG"))
        })
        .collect();
    for path in &queries {
        requests.push(("GET", path.as_str(), None, Value::Null));
    }
    for path in &paths {
        for method in ["POST", "PUT", "DELETE", "LONG"] {
            requests.push((method, path, None, json!("LONG")));
        }
    }
    let call = |method: &str, params: Value| json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
    let unknown = "x".repeat(1_000);
    for (path, body) in [
        (CHAT, json!({"model": unknown})),
        ("/api/chat", json!({"model": unknown})),
        (CHAT, json!({"model": format!("agent/{unknown}")})),
        (CHAT, json!({"model": "agent/echo", "messages": "LONG"})),
        (
            "/v1/agents/echo/run",
            json!({"query": "a", "stream": "LONG"}),
        ),
        (
            "/v1/batches",
            json!({"input_file_id": "a", "endpoint": "LONG"}),
        ),
        (
            "/v1/batches",
            json!({"input_file_id": "LONG", "endpoint": CHAT}),
        ),
        ("/api/pull", json!({"model": "LONG"})),
        (
            "/api/copy",
            json!({"source": "LONG://a", "destination": "b"}),
        ),
        ("/api/create", json!({"model": "a", "from": "LONG"})),
        ("/mcp", call("LONG", json!({}))),
        ("/mcp", call("tools/call", json!("LONG"))),
        ("/mcp", call("tools/call", json!({"name": "LONG"}))),
        (
            "/mcp",
            call("tools/call", json!({"name": "echo", "arguments": "LONG"})),
        ),
        ("/v1/mesh/forget", json!({"node_id": "LONG"})),
        ("/v1/mesh/leave", json!({"node_id": "LONG"})),
    ] {
        requests.push(("POST", path, None, body));
    }
    for header in [
        "x-astromesh-provider",
        "origin",
        "host",
        "content-encoding",
        "authorization",
    ] {
        requests.push(("POST", CHAT, Some(header), json!({"model": "a"})));
    }
    requests.push((
        "POST",
        "/mcp",
        Some("mcp-protocol-version"),
        call("ping", json!({})),
    ));

    let more_than_a_line = "x".repeat(301);
    let mut repeated = Vec::new();
    for (method, path, header, body) in requests {
        let answer = send(&node, method, path, header, &body.to_string()).await;
        let text = String::from_utf8_lossy(&answer.body);
        if text.contains(&more_than_a_line) {
            repeated.push(format!(
                "{method} {path} {header:?}: {}",
                text.replace("xx", "")
            ));
        }
    }
    assert!(repeated.is_empty(), "{}", repeated.join("\n"));
}
