//! Batches, background requests and streamed runs use their connections again, although they do not need the end of each response.

use super::{Mesh, id_in, requests};
use crate::support::{STEADY, TestNode, eventually, post_with, send_request, wait_for_members};
use astromesh_core::http::{Answer, empty};
use astromeshd::Daemon;
use hyper::Method;
use lab::servers::raw::{Mock, Step, end, part, stream};
use lab::servers::scripted::MockServer;
use lab::{Link, free_address};
use serde_json::{Value, json};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::sleep;

/// A whole stream, for Chat Completions and for Responses. `after_done` follows its last event.
fn answer(after_done: &[Step]) -> Vec<Step> {
    let event = json!({
        "choices": [{"delta": {"content": "yes"}, "finish_reason": "stop"}],
        "type": "response.completed", "response": {"status": "completed"},
    });
    let events = part(&format!("data: {event}\n\ndata: [DONE]\n\n"));
    [&[stream(), events], after_done].concat()
}

/// Three nodes, of which the last has the model server, with one slot. All their connections pass one link.
struct Scene {
    mesh: Mesh,
    server: Mock,
    nodes: Vec<Daemon>,
    link: Link,
    _homes: [TempDir; 3],
}

impl Scene {
    async fn new(answer: Vec<Step>) -> Self {
        let (server, link) = (Mock::with(&["m"]).await, Link::new(Duration::ZERO, 1_000));
        server.respond_with(answer);
        let mesh = Mesh::new(MockServer::new(|_, _| None).await);
        let (homes, mut nodes) = ([(); 3].map(|()| TempDir::new().unwrap()), Vec::new());
        for (name, home) in ["desk", "pi", "shelf"].into_iter().zip(&homes) {
            let (address, seeds) = (free_address(), Vec::from_iter(nodes.first()));
            let mut node = TestNode::new(name)
                .mesh(STEADY)
                .seeds(&seeds)
                .key(&mesh.keys.expose())
                .agent("ana", "model: {primary: {model: m}}")
                .home(home)
                .port(address.port())
                .advertise(&format!("http://{}", link.relay_to(address)));
            if name == "shelf" {
                let url = format!("http://{}/v1", link.relay_to(server.address));
                node = node.provider(&format!("{{name: p, base_url: '{url}', parallel: 1}}"));
            }
            nodes.push(node.start().await);
        }
        wait_for_members(&Vec::from_iter(&nodes)).await;
        sleep(Duration::from_secs(5)).await;
        Self {
            mesh,
            server,
            nodes,
            link,
            _homes: homes,
        }
    }

    /// Posts `body`, or gets `path` if there is none. The connection does not pass the link.
    async fn call(&self, node: &Daemon, path: &str, body: Option<&Value>) -> Answer {
        let url = format!("http://{}", node.address()).parse().unwrap();
        let headers = self.mesh.headers("ana");
        match body {
            Some(body) => post_with(&url, path, &body.to_string(), headers).await,
            None => send_request(&url, Method::GET, path, empty(), headers).await,
        }
    }

    /// Creates a batch or a background response, and returns it when it is completed.
    async fn complete(&self, node: &Daemon, path: &str, body: &Value) -> Value {
        let id = id_in(&self.call(node, path, Some(body)).await);
        let (path, mut state) = (format!("{path}/{id}"), Value::Null);
        eventually("it is completed", async || {
            state = self.call(node, &path, None).await.json().unwrap();
            state["status"] == "completed"
        })
        .await;
        state
    }

    /// How many connections `work` opens when it runs for the second time.
    async fn opened_once_warm(&self, work: impl AsyncFn()) -> usize {
        work().await;
        let before = self.link.connections();
        work().await;
        self.link.connections() - before
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn requests_open_no_connections_once_the_nodes_are_warm() {
    const REQUESTS: usize = 12;
    let scene = Scene::new(answer(&[Step::Wait(Duration::from_millis(5)), end()])).await;
    let mut opened = Vec::new();
    for node in [&scene.nodes[0], &scene.nodes[2]] {
        let file = scene.mesh.upload("ana", node, &requests(REQUESTS)).await;
        let batch = json!({"input_file_id": file, "endpoint": "/v1/chat/completions"});
        let rows = async || {
            let state = scene.complete(node, "/v1/batches", &batch).await;
            assert_eq!(state["request_counts"]["completed"], REQUESTS);
        };
        opened.push(("rows", scene.opened_once_warm(rows).await));
        let mut response = json!({"model": "m", "input": "hi", "background": true});
        let responses = async || {
            for _ in 0..REQUESTS {
                scene.complete(node, "/v1/responses", &response).await;
            }
        };
        opened.push(("responses", scene.opened_once_warm(responses).await));
        response["stream"] = true.into();
        let run = json!({"query": "hi", "stream": true});
        for (path, body) in [("/v1/responses", response), ("/v1/agents/ana/run", run)] {
            let streams = async || {
                for _ in 0..REQUESTS {
                    let events = scene.call(node, path, Some(&body)).await.body;
                    let events = String::from_utf8(events).unwrap();
                    assert!(events.contains("yes"), "{events}");
                }
            };
            opened.push((path, scene.opened_once_warm(streams).await));
        }
    }
    // A few connections are opened when more calls overlap than before.
    let is_few = |(_, count): &(&str, usize)| *count <= REQUESTS / 3;
    assert!(opened.iter().all(is_few), "{opened:?}");
}

#[tokio::test(start_paused = true)]
async fn a_server_that_never_ends_its_body_keeps_neither_the_slot_nor_the_connection() {
    let scene = Scene::new(answer(&[Step::Hang])).await;
    let (gateway, worker) = (&scene.nodes[0], &scene.nodes[2]);
    let batch = scene.mesh.hand_in("ana", worker, 2).await;
    eventually("a connection is closed", || scene.server.closed() > 0).await;
    // The second request has got the only slot while the first connection was still open.
    assert_eq!(scene.server.requests().len(), 2);
    scene.mesh.wait_until_completed("ana", worker, &batch).await;
    let batch = scene.mesh.hand_in("ana", gateway, 2).await;
    let state = scene
        .mesh
        .wait_until_completed("ana", gateway, &batch)
        .await;
    assert_eq!(state["request_counts"]["completed"], 2);
    eventually("all are closed", || scene.server.closed() == 4).await;
}
