//! The APIs that generate no text, and that a node only passes on.

use super::client_requests;
use crate::support::{STEADY, TestNode, get, post, settle, steady_member};
use astromesh_core::model_api::ModelApi;
use lab::servers::scripted::{MockServer, reply};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

#[tokio::test(start_paused = true)]
async fn each_path_reaches_a_server_that_answers() {
    let fails_next = Arc::new(AtomicBool::new(false));
    let mut nodes = vec![steady_member("gateway", &[], "inference: false").await];
    let mut servers = Vec::new();
    for name in ["a", "b"] {
        let fails_next = Arc::clone(&fails_next);
        let server = MockServer::with_list(move |request, _| {
            let (status, body) = match request.path.split('?').next().unwrap() {
                "/v1/models" => (200, json!({"data": [{"id": "m", "owned_by": "llamacpp"}]})),
                "/props" => (200, json!({"path": "props"})),
                path if ModelApi::at(path).is_none() => (404, Value::Null),
                _ if fails_next.swap(false, Ordering::SeqCst) => (503, Value::Null),
                path => (200, json!({ "path": path })),
            };
            reply(status, "application/json", body.to_string())
        })
        .await;
        let apis = ModelApi::ALL.map(ModelApi::name);
        let provider = format!(
            "{{name: p, base_url: '{}', apis: {apis:?}}}",
            server.url("/v1")
        );
        let node = TestNode::new(name)
            .mesh(STEADY)
            .seed(&nodes[0])
            .provider(&provider);
        nodes.push(node.start().await);
        servers.push(server);
    }
    settle(&nodes.iter().collect::<Vec<_>>()).await;

    for api in ModelApi::ALL.into_iter().filter(|api| api.text().is_none()) {
        for (number, path) in [api.path()].iter().chain(api.row().other_paths).enumerate() {
            fails_next.store(number == 0 && api != ModelApi::Props, Ordering::SeqCst);
            let answer = match api.only_reads() {
                true => get(&nodes[0], &format!("{path}?model=m")).await,
                false => post(&nodes[0], path, r#"{"model":"m"}"#).await,
            };
            assert_eq!(answer.status, 200, "{path}");
            let reached = answer.json::<Value>().unwrap()["path"].take();
            assert!(
                api.path().ends_with(reached.as_str().unwrap()),
                "{path} has reached {reached}"
            );
        }
    }
    assert_eq!(client_requests(&nodes[0]).await.1, 0);
}
