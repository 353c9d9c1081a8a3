//! Batches are finished whatever machine fails, and belong to their clients.

mod background;
mod connections;
mod faults;
mod files;
mod forget;
mod machines;
mod polling;
mod servers;
mod shutdown;

use crate::support::{
    QUICK, TestNode, bearer, client, eventually, folder_with_agent, kill_and_wait, post_with,
    send_request, wait_for_members,
};
use astromesh_core::http::{Answer, empty, full};
use astromeshd::Daemon;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue};
use hyper::{Method, Request};
use lab::servers::scripted::{MockServer, reply, reply_json, text_response};
use maia::key::{Key, Keys, Scope};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tempfile::TempDir;

/// What all nodes have in common.
struct Mesh {
    model: MockServer,
    /// The provider for `model`, and further settings, in YAML.
    provider: String,
    spec: String,
    /// The times of the protocol, in YAML.
    timeouts: &'static str,
    keys: Keys,
    /// No node needs an agent.
    agents: TempDir,
}

impl Mesh {
    fn new(model: MockServer) -> Self {
        Self {
            provider: format!("{{name: p, base_url: '{}', models: [m]}}", model.url("/v1")),
            spec: String::new(),
            timeouts: QUICK,
            model,
            keys: Key::generate().into(),
            agents: folder_with_agent("ana", "model: {primary: {provider: p, model: m}}"),
        }
    }

    /// Starts a node that keeps its lists in `home`.
    async fn start(&self, name: &str, home: &TempDir, seeds: &[&Daemon]) -> Daemon {
        self.node(name, home, seeds).start().await
    }

    fn node(&self, name: &str, home: &TempDir, seeds: &[&Daemon]) -> TestNode {
        TestNode::new(name)
            .mesh(self.timeouts)
            .seeds(seeds)
            .provider(&self.provider)
            .spec(&self.spec)
            .key(&self.keys.expose())
            .folder(&self.agents)
            .home(home)
    }

    fn headers(&self, client: &str) -> HeaderMap {
        let scopes = [Scope::Models, Scope::Run, Scope::Read];
        let token = self.keys.sign_token(client, scopes).unwrap();
        bearer(&token)
    }

    async fn call(&self, name: &str, node: &Daemon, method: Method, path: &str) -> Answer {
        send_request(&node.url(), method, path, empty(), self.headers(name)).await
    }

    async fn post_form(&self, name: &str, node: &Daemon, form: Vec<u8>) -> Answer {
        let mut request = Request::post("/v1/files").body(full(form)).unwrap();
        *request.headers_mut() = self.headers(name);
        let kind = HeaderValue::from_static("multipart/form-data; boundary=x");
        request.headers_mut().insert(CONTENT_TYPE, kind);
        client().send_request(&node.url(), request).await.unwrap()
    }

    /// Uploads this text as a file, and returns its id.
    async fn upload(&self, name: &str, node: &Daemon, text: &str) -> String {
        id_in(&self.post_form(name, node, form("", text.as_bytes())).await)
    }

    /// Creates a batch, and returns its id.
    async fn create(&self, name: &str, node: &Daemon, batch: &Value) -> String {
        let batch = batch.to_string();
        id_in(&post_with(&node.url(), "/v1/batches", &batch, self.headers(name)).await)
    }

    /// Hands in this number of prompts, and returns the id of the batch.
    async fn hand_in(&self, name: &str, node: &Daemon, count: usize) -> String {
        let file = self.upload(name, node, &requests(count)).await;
        let batch = json!({"input_file_id": file, "endpoint": "/v1/chat/completions"});
        self.create(name, node, &batch).await
    }

    /// Sends a background request, and returns its completed response.
    async fn respond_in_background(&self, node: &Daemon, body: &str) -> Value {
        let begun = post_with(&node.url(), "/v1/responses", body, self.headers("ana")).await;
        let (path, mut response) = (format!("/v1/responses/{}", id_in(&begun)), Value::Null);
        eventually("the response is completed", async || {
            response = self
                .call("ana", node, Method::GET, &path)
                .await
                .json()
                .unwrap();
            response["status"] == "completed"
        })
        .await;
        response
    }

    async fn wait_until_completed(&self, name: &str, node: &Daemon, batch: &str) -> Value {
        let path = format!("/v1/batches/{batch}");
        let mut state = Value::Null;
        eventually("the batch is completed", async || {
            let answer = self.call(name, node, Method::GET, &path).await;
            state = answer.json().unwrap_or_default();
            state["status"] == "completed"
        })
        .await;
        state
    }

    /// The answers of a batch, each on a line.
    async fn output(&self, name: &str, node: &Daemon, state: &Value) -> String {
        let file = state["output_file_id"].as_str().unwrap();
        let path = format!("/v1/files/{file}/content");
        let answer = self.call(name, node, Method::GET, &path).await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
        String::from_utf8(answer.body).unwrap()
    }
}

/// This number of requests, each on a line. The prompt of each is its number.
fn requests(count: usize) -> String {
    let requests = (0..count).map(|number| {
        let body = json!({"model": "m", "messages": [{"role": "user", "content": number}]});
        let (id, url) = (number.to_string(), "/v1/chat/completions");
        json!({"custom_id": id, "method": "POST", "url": url, "body": body}).to_string()
    });
    requests.collect::<Vec<_>>().join("\n")
}

/// The form of an upload, after the fields in `before`.
pub(crate) fn form(before: &str, file: &[u8]) -> Vec<u8> {
    let disposition = "Content-Disposition: form-data; name=";
    let head = format!(
        "{before}--x\r\n{disposition}\"purpose\"\r\n\r\nbatch\r\n--x\r\n{disposition}\"file\"; filename=\"a\"\r\n\r\n"
    );
    [head.as_bytes(), file, b"\r\n--x--\r\n"].concat()
}

pub(crate) fn id_in(answer: &Answer) -> String {
    assert_eq!(answer.status, 200, "{}", answer.detail());
    let object: Value = answer.json().unwrap();
    object["id"].as_str().unwrap().to_owned()
}

fn lines_of(file: &str) -> Vec<Value> {
    let lines = file.lines();
    lines
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

/// The file in which the node `name` stores the results of a batch.
fn results_file(home: &TempDir, name: &str, batch: &str) -> PathBuf {
    let id = batch.trim_start_matches("batch_");
    home.path()
        .join(format!("node-{name}/batches/{id}/results"))
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_batch_is_completed_although_its_node_is_killed() {
    // One request gets no answer before the kill, so the batch is not finished then, however fast the machine is.
    let is_killed = Arc::new(AtomicBool::new(false));
    let answers_all = Arc::clone(&is_killed);
    let model = MockServer::new(move |request, _| {
        let is_held = request.json()["messages"][0]["content"] == 10;
        text_response("yes").filter(|_| !is_held || answers_all.load(Ordering::Relaxed))
    });
    let mesh = Mesh::new(model.await);
    let homes = [(); 3].map(|()| TempDir::new().unwrap());
    let desk = mesh.start("desk", &homes[0], &[]).await;
    let pi = mesh.start("pi", &homes[1], &[&desk]).await;
    let laptop = mesh.start("laptop", &homes[2], &[&desk]).await;
    wait_for_members(&[&desk, &pi, &laptop]).await;
    let batch = mesh.hand_in("ana", &desk, 40).await;
    eventually("half of the requests are sent", || {
        mesh.model.requests().len() >= 20
    })
    .await;
    is_killed.store(true, Ordering::Relaxed);
    kill_and_wait(desk).await;

    let state = mesh.wait_until_completed("ana", &pi, &batch).await;
    let output = mesh.output("ana", &pi, &state).await;
    let ids: BTreeSet<String> = output
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap()["custom_id"].to_string())
        .collect();
    assert_eq!((output.lines().count(), ids.len()), (40, 40));

    // The machine comes back with its disk, and gets what it lacks.
    let desk = mesh.start("desk", &homes[0], &[&pi]).await;
    let state = mesh.wait_until_completed("ana", &desk, &batch).await;
    assert_eq!(mesh.output("ana", &desk, &state).await, output);
    for node in [desk, pi, laptop] {
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_list_belongs_to_its_client_and_is_deleted_everywhere() {
    let mesh = Mesh::new(MockServer::new(|_, _| text_response("yes")).await);
    let homes = [(); 2].map(|()| TempDir::new().unwrap());
    let desk = mesh.start("desk", &homes[0], &[]).await;
    let pi = mesh.start("pi", &homes[1], &[&desk]).await;
    wait_for_members(&[&desk, &pi]).await;
    let batch = mesh.hand_in("ana", &desk, 3).await;
    let state = mesh.wait_until_completed("ana", &pi, &batch).await;
    let places = [
        format!("/v1/batches/{batch}"),
        format!("/v1/files/{}", state["input_file_id"].as_str().unwrap()),
        format!(
            "/v1/files/{}/content",
            state["output_file_id"].as_str().unwrap()
        ),
    ];
    for node in [&desk, &pi] {
        for path in &places {
            assert_eq!(
                mesh.call("ana", node, Method::GET, path).await.status,
                200,
                "{path}"
            );
            assert_eq!(
                mesh.call("bob", node, Method::GET, path).await.status,
                404,
                "{path}"
            );
        }
        let own = mesh.call("bob", node, Method::GET, "/v1/batches").await;
        assert_eq!(own.json::<Value>().unwrap()["data"], json!([]));
    }
    assert_eq!(
        mesh.call("bob", &desk, Method::DELETE, &places[0])
            .await
            .status,
        404
    );
    assert_eq!(
        mesh.call("ana", &desk, Method::DELETE, &places[0])
            .await
            .status,
        200
    );
    eventually("the other node has deleted it", async || {
        mesh.call("ana", &pi, Method::GET, &places[0]).await.status == 404
    })
    .await;
    for node in [desk, pi] {
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_busy_server_delays_a_line_and_a_wrong_request_fails() {
    let model = MockServer::new(
        |request, earlier| match request.json()["messages"][0]["content"] {
            _ if earlier < 3 => reply_json(503, &json!({"error": {"message": "is loading"}})),
            ref content if *content == 1 => reply_json(400, &json!({"error": {"message": "no"}})),
            _ => text_response("yes"),
        },
    );
    let mesh = Mesh::new(model.await);
    let home = TempDir::new().unwrap();
    let node = mesh.start("solo", &home, &[]).await;
    let batch = mesh.hand_in("ana", &node, 3).await;
    let state = mesh.wait_until_completed("ana", &node, &batch).await;
    let counts = json!({"total": 3, "completed": 2, "failed": 1});
    assert_eq!(state["request_counts"], counts);
    assert!(
        mesh.output("ana", &node, &state)
            .await
            .contains(r#""custom_id":"0""#)
    );
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn people_see_how_far_a_list_is_and_whose_it_is() {
    // The last prompt gets no answer.
    let model = MockServer::new(
        |request, _| match request.json()["messages"][0]["content"] {
            Value::Number(ref number) if number.as_u64() == Some(0) => None,
            _ => text_response("yes"),
        },
    );
    let mesh = Mesh::new(model.await);
    let home = TempDir::new().unwrap();
    let node = mesh.start("desk", &home, &[]).await;
    mesh.hand_in("ana", &node, 5).await;
    let expected = json!([{"client": "ana", "total": 5, "completed": 4, "failed": 0}]);
    let path = "/v1/system/status";
    eventually("four of five are done", async || {
        let status = mesh.call("ana", &node, Method::GET, path).await;
        status.json::<Value>().unwrap()["batches"] == expected
    })
    .await;
    let page = mesh.call("ana", &node, Method::GET, "/").await;
    let page = String::from_utf8(page.body).unwrap();
    assert!(page.contains("<h2>Batches</h2>"), "{page}");

    let token = mesh.keys.sign_token("bob", [Scope::Models]).unwrap();
    let token = HeaderValue::from_str(&format!("Bearer {token}")).unwrap();
    let mut request = Request::get(path).body(empty()).unwrap();
    request.headers_mut().insert(AUTHORIZATION, token);
    let refused = client().send_request(&node.url(), request).await.unwrap();
    assert_eq!(refused.status, 403);
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_response_in_the_background_is_there_on_any_node() {
    let model = MockServer::new(|request, _| {
        assert!(!request.body.contains("background"), "{}", request.body);
        reply_json(
            200,
            &json!({"id": "resp_1", "status": "completed", "output": []}),
        )
    });
    let mesh = Mesh::new(model.await);
    let homes = [(); 2].map(|()| TempDir::new().unwrap());
    let desk = mesh.start("desk", &homes[0], &[]).await;
    let pi = mesh.start("pi", &homes[1], &[&desk]).await;
    wait_for_members(&[&desk, &pi]).await;
    let body = json!({"model": "m", "input": "a long study", "background": true}).to_string();
    let begun = post_with(&desk.url(), "/v1/responses", &body, mesh.headers("ana")).await;
    assert_eq!(begun.status, 200, "{}", begun.detail());
    let begun: Value = begun.json().unwrap();
    let path = format!("/v1/responses/{}", begun["id"].as_str().unwrap());
    eventually("the response is completed", async || {
        let answer = mesh.call("ana", &pi, Method::GET, &path).await;
        let response: Value = answer.json().unwrap();
        assert_eq!(response["id"], begun["id"]);
        response["status"] == "completed"
    })
    .await;
    assert_eq!(mesh.call("bob", &pi, Method::GET, &path).await.status, 404);
    assert_eq!(
        mesh.call("ana", &pi, Method::DELETE, &path).await.status,
        200
    );
    for node in [desk, pi] {
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_broke_is_read_on_at_any_node() {
    let events = [
        json!({"type": "response.created", "response": {"id": "x", "status": "in_progress"}, "sequence_number": 0}),
        json!({"type": "response.output_text.delta", "delta": "One ", "sequence_number": 1}),
        json!({"type": "response.output_text.delta", "delta": "two", "sequence_number": 2}),
        json!({"type": "response.completed", "response": {"id": "x", "status": "completed"}, "sequence_number": 3}),
    ];
    let events = events.map(|event| format!("data: {event}\n\n")).concat();
    let model = MockServer::new(move |_, _| reply(200, "text/event-stream", events.clone()));
    let mesh = Mesh::new(model.await);
    let homes = [(); 2].map(|()| TempDir::new().unwrap());
    let desk = mesh.start("desk", &homes[0], &[]).await;
    let pi = mesh.start("pi", &homes[1], &[&desk]).await;
    wait_for_members(&[&desk, &pi]).await;
    let body = json!({"model": "m", "input": "a", "background": true, "stream": true}).to_string();
    let all = post_with(&desk.url(), "/v1/responses", &body, mesh.headers("ana")).await;
    let read = |answer: &Answer| -> Vec<Value> {
        let text = String::from_utf8(answer.body.clone()).unwrap();
        let data = text.lines().filter_map(|line| line.strip_prefix("data: "));
        data.map(|event| serde_json::from_str(event).unwrap())
            .collect()
    };
    let all = read(&all);
    let numbers: Vec<_> = all.iter().map(|event| &event["sequence_number"]).collect();
    assert_eq!(numbers, [0, 1, 2, 3], "{all:?}");
    let id = all[0]["response"]["id"].as_str().unwrap();
    let path = format!("/v1/responses/{id}?stream=true&starting_after=1");
    for node in [&desk, &pi] {
        let rest = mesh.call("ana", node, Method::GET, &path).await;
        assert_eq!(read(&rest), all[2..]);
    }
    assert_eq!(mesh.call("bob", &pi, Method::GET, &path).await.status, 404);
    kill_and_wait(desk).await;
    let rest = mesh.call("ana", &pi, Method::GET, &path).await;
    assert_eq!(read(&rest), all[2..]);
    pi.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_run_in_the_background_goes_on_although_its_node_is_killed() {
    // The first answer never comes.
    let model = MockServer::new(|_, before| {
        if before == 0 {
            None
        } else {
            text_response("42")
        }
    });
    let mesh = Mesh::new(model.await);
    let homes = [(); 2].map(|()| TempDir::new().unwrap());
    let desk = mesh.start("desk", &homes[0], &[]).await;
    let pi = mesh.start("pi", &homes[1], &[&desk]).await;
    wait_for_members(&[&desk, &pi]).await;
    let path = "/v1/agents/ana/run";
    let body = json!({"query": "the long question", "session_id": "s", "background": true});
    let begun = post_with(&desk.url(), path, &body.to_string(), mesh.headers("ana")).await;
    let begun: Value = begun.json().unwrap();
    assert_eq!(begun["status"], "in_progress", "{begun}");
    eventually("the model is asked", async || {
        !mesh.model.requests().is_empty()
    })
    .await;
    kill_and_wait(desk).await;

    let place = format!("/v1/runs/{}", begun["id"].as_str().unwrap());
    eventually("the run is completed", async || {
        let run = mesh.call("ana", &pi, Method::GET, &place).await;
        let run: Value = run.json().unwrap();
        assert_ne!(run["status"], "failed", "{run}");
        run["answer"] == "42" && run["status"] == "completed" && run["id"] == begun["id"]
    })
    .await;
    assert_eq!(mesh.call("bob", &pi, Method::GET, &place).await.status, 404);

    // The conversation has it as well.
    let body = json!({"query": "and now?", "session_id": "s"}).to_string();
    let next = post_with(&pi.url(), path, &body, mesh.headers("ana")).await;
    assert_eq!(next.status, 200, "{}", next.detail());
    let last = mesh.model.requests().pop().unwrap().body;
    assert!(last.contains("the long question"), "{last}");
    pi.kill().await;
}
