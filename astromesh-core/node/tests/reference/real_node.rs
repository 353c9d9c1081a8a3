//! Compares the parts of the description that a person has written with what a node does.

use super::bodies::{AnthropicError, Error, JsonRpcError, MeshState, OllamaError, OpenAiError};
use super::{operations, read};
use crate::node::Node;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

#[tokio::test]
async fn a_node_with_a_key_serves_the_document_without_a_token() {
    let key = maia::key::Key::generate().expose();
    let node = Node::start(&[("ASTROMESH_KEY", &key)]).await;
    assert_eq!(node.send("GET", "/v1/agents", None).await.status, 401);
    let answer = node.send("GET", "/openapi.json", None).await;
    assert_eq!(answer.status, 200);
    assert_eq!(answer.headers["content-type"], "application/json");
    assert!(answer.body == read("docs/openapi.json").as_bytes());
    node.stop().await;
}

/// Handlers check the methods of some routes themselves, so the table alone does not say which ones a path has.
#[tokio::test]
async fn each_path_accepts_the_described_methods_and_no_others() {
    let node = Node::start(&[]).await;
    let background = |field: &str| json!({"model": "echo", field: "hello", "background": true});
    let mut paths = BTreeMap::<&str, BTreeSet<&str>>::new();
    for operation in operations::all() {
        paths
            .entry(operation.path)
            .or_default()
            .insert(operation.method);
    }
    // A stream without an end, and a path whose handler needs a channel.
    paths.remove("/v1/mesh/events").unwrap();
    paths.remove("/v1/channels/{name}").unwrap();
    for (path, described) in paths {
        // The methods of what a client has stored are checked only if it exists.
        let id = match path.split('/').nth(2).filter(|_| path.contains("{id}")) {
            Some("runs") => {
                node.create("/v1/agents/echo/run", &background("query"))
                    .await
            }
            Some("responses") => node.create("/v1/responses", &background("input")).await,
            Some("files") => node.upload().await,
            Some("batches") => {
                let batch = json!({"input_file_id": node.upload().await, "endpoint": "/v1/chat/completions"});
                node.create("/v1/batches", &batch).await
            }
            _ => "unknown".to_owned(),
        };
        let target = path.replace("{id}", &id).replace(['{', '}'], "");
        for method in ["GET", "POST", "PUT", "PATCH", "DELETE"] {
            // Without a body, no request changes the node.
            let status = node.send(method, &target, None).await.status;
            assert_eq!(
                status != 405,
                described.contains(method),
                "{method} {path}: {status}"
            );
        }
    }
    node.stop().await;
}

/// Fails if `T` has other fields than the response.
async fn assert_is<T: DeserializeOwned + Serialize>(node: &Node, method: &str, path: &str) {
    let body: Value = node.send(method, path, None).await.json().unwrap();
    let typed: T = serde_json::from_value(body.clone())
        .unwrap_or_else(|error| panic!("{path}: {error}: {body}"));
    let mut written = serde_json::to_value(typed).unwrap();
    // An id that JSON-RPC could not read is `null` or absent.
    if body.get("id") == Some(&Value::Null) {
        written["id"] = Value::Null;
    }
    assert_eq!(written, body, "{path}");
}

#[tokio::test]
async fn bodies_without_a_public_type_have_the_described_fields() {
    let node = Node::start(&[]).await;
    assert_is::<MeshState>(&node, "GET", "/v1/mesh/state").await;
    assert_is::<Error>(&node, "GET", "/nothing").await;
    assert_is::<Error>(&node, "POST", "/v1/agents/echo/run").await;
    assert_is::<OpenAiError>(&node, "POST", "/v1/chat/completions").await;
    assert_is::<AnthropicError>(&node, "POST", "/v1/messages").await;
    assert_is::<OllamaError>(&node, "POST", "/api/chat").await;
    assert_is::<JsonRpcError>(&node, "POST", "/mcp").await;
    node.stop().await;
}
