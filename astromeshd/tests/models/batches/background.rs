//! A background run follows the same rules as a run whose client waits.

use super::{Mesh, id_in};
use crate::support::{
    PATIENCE, eventually, folder_with_agent, kill_and_wait, post_with, wait_for_members,
    write_agent,
};
use astromesh_core::http::{Client, full};
use astromesh_core::model_api::ModelApi;
use astromeshd::Daemon;
use hyper::{Method, Request};
use lab::servers::known_errors::KnownError;
use lab::servers::known_text::Refusal;
use lab::servers::scripted::{MockServer, call_response, reply, reply_json};
use maia::tokio::Tls;
use serde_json::{Value, json};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

impl Mesh {
    /// A mesh whose agent `ana` is the server `model`. `more` are further lines of its file.
    fn with_own_server(model: MockServer, more: &str) -> Self {
        let agent = format!(
            "{more}http: {{url: '{}', health: /v1/models}}",
            model.url("/run")
        );
        Self {
            agents: folder_with_agent("ana", &agent),
            ..Self::new(model)
        }
    }

    /// Begins a background run of the agent `ana`, and returns the path of its state.
    pub(super) async fn begin_run(&self, node: &Daemon, query: &str) -> String {
        let body = json!({"query": query, "background": true}).to_string();
        let mut headers = self.headers("ana");
        headers.insert("idempotency-key", "order-7".parse().unwrap());
        headers.insert("x-astromesh-depth", "2".parse().unwrap());
        let begun = post_with(&node.url(), "/v1/agents/ana/run", &body, headers).await;
        format!("/v1/runs/{}", id_in(&begun))
    }

    /// Waits until a run has ended, and returns its state.
    pub(super) async fn end_of(&self, node: &Daemon, run: &str) -> Value {
        let mut state = Value::Null;
        eventually("the run has ended", async || {
            let answer = self.call("ana", node, Method::GET, run).await;
            state = answer.json().unwrap();
            answer.status == 200 && state["status"] != "in_progress"
        })
        .await;
        state
    }

    fn count_runs(&self) -> usize {
        let requests = self.model.requests();
        requests.iter().filter(|it| it.path == "/run").count()
    }

    async fn drain(&self, node: &Daemon) {
        let body = r#"{"node_id": "self", "drain": true}"#;
        self.administer(node, "/v1/mesh/drain", body).await;
    }

    pub(super) async fn administer(&self, node: &Daemon, path: &str, body: &str) {
        let client = Client::with_key(PATIENCE, Some(Tls::new(&self.keys)));
        let request = Request::post(path).body(full(body.to_owned())).unwrap();
        let answer = client.send_request(&node.url(), request).await.unwrap();
        assert_eq!(answer.status, 200, "{}", answer.detail());
    }
}

/// The server of an agent, which passes its health check and gives `answer` to each run.
async fn agent_server(
    answer: impl Fn(&Value) -> Option<(u16, Value)> + Send + Sync + 'static,
) -> MockServer {
    MockServer::with_list(move |request, _| {
        if request.method == Method::GET {
            return reply_json(200, &json!({"data": [{"id": "m"}]}));
        }
        let (status, body) = answer(&request.json())?;
        reply_json(status, &body)
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn a_run_is_not_repeated_after_an_error_of_its_own_server() {
    let server = agent_server(|run| {
        let status = run["query"].as_str()?.parse().ok()?;
        Some((status, json!({"detail": "the mail is sent"})))
    });
    let (mesh, home) = (
        Mesh::with_own_server(server.await, ""),
        TempDir::new().unwrap(),
    );
    let node = mesh.start("desk", &home, &[]).await;
    for (earlier, status) in ["404", "429", "503"].into_iter().enumerate() {
        let run = mesh.begin_run(&node, status).await;
        let state = mesh.end_of(&node, &run).await;
        assert_eq!(state["status"], "failed", "{state}");
        assert_eq!(mesh.count_runs(), earlier + 1);
    }
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_tool_is_not_called_again_after_a_rate_limit_of_the_model() {
    let server = MockServer::new(|request, _| match &*request.path {
        "/tool" => reply_json(200, &json!({"sent": true})),
        _ if request.body.contains("tool_call_id") => reply_json(429, &json!({"error": "limit"})),
        _ => call_response(&[("send_mail", json!({}))]),
    });
    let (mesh, home) = (Mesh::new(server.await), TempDir::new().unwrap());
    let tools = format!(
        "tools: [{{name: send_mail, url: '{}'}}]",
        mesh.model.url("/tool")
    );
    let agent = format!("model: {{primary: {{provider: p, model: m}}}}\n  {tools}");
    write_agent(mesh.agents.path(), "ana", &agent);
    let node = mesh.start("desk", &home, &[]).await;
    let run = mesh.begin_run(&node, "send it").await;
    assert_eq!(mesh.end_of(&node, &run).await["status"], "failed");
    let requests = mesh.model.requests();
    assert_eq!(requests.iter().filter(|it| it.path == "/tool").count(), 1);
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_run_of_a_drained_node_runs_once_on_another_one() {
    let server = agent_server(|_| Some((200, json!({"answer": "fine"}))));
    let mesh = Mesh::with_own_server(server.await, "");
    let homes = [(); 2].map(|()| TempDir::new().unwrap());
    let desk = mesh.start("desk", &homes[0], &[]).await;
    let pi = mesh.start("pi", &homes[1], &[&desk]).await;
    wait_for_members(&[&desk, &pi]).await;
    mesh.drain(&desk).await;
    let run = mesh.begin_run(&desk, "pay").await;
    let state = mesh.end_of(&pi, &run).await;
    assert_eq!(
        (&state["answer"], mesh.count_runs()),
        (&json!("fine"), 1),
        "{state}"
    );
    desk.kill().await;
    pi.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_stream_of_a_drained_node_comes_from_the_node_that_runs_it() {
    let created = "data: {\"type\":\"response.created\",\"response\":{}}\n\n";
    let events = format!("{created}{}", created.replace("created", "completed"));
    let model = MockServer::new(move |_, _| reply(200, "text/event-stream", events.clone()));
    let (mesh, homes) = (
        Mesh::new(model.await),
        [(); 2].map(|()| TempDir::new().unwrap()),
    );
    let desk = mesh.start("desk", &homes[0], &[]).await;
    let pi = mesh.start("pi", &homes[1], &[&desk]).await;
    wait_for_members(&[&desk, &pi]).await;
    mesh.drain(&desk).await;
    let body = r#"{"model": "m", "input": "hi", "background": true, "stream": true}"#;
    let answer = post_with(&desk.url(), "/v1/responses", body, mesh.headers("ana")).await;
    let text = String::from_utf8(answer.body).unwrap();
    assert!(
        text.contains("\"sequence_number\":0") && text.contains("completed"),
        "{text}"
    );
    desk.kill().await;
    pi.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_background_response_waits_for_credit() {
    const EMPTY: Duration = Duration::from_secs(20);
    for words in [
        "Insufficient Balance",
        "credit balance is too low",
        "Key limit exceeded",
    ] {
        let (error, end) = (KnownError::with(words), Instant::now() + EMPTY);
        let done = json!({"id": "r", "object": "response", "status": "completed", "output": []});
        let model = MockServer::new(move |_, _| match Instant::now() < end {
            true => reply(error.status, "application/json", error.body),
            false => reply_json(200, &done),
        });
        let (mesh, home) = (Mesh::new(model.await), TempDir::new().unwrap());
        let node = mesh.start("desk", &home, &[]).await;
        let body = r#"{"model": "m", "input": "hi", "background": true}"#;
        let begun = post_with(&node.url(), "/v1/responses", body, mesh.headers("ana")).await;
        sleep(4 * EMPTY).await;
        let state = mesh
            .end_of(&node, &format!("/v1/responses/{}", id_in(&begun)))
            .await;
        assert_eq!(state["status"], "completed", "{words}: {state}");
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_drained_node_refuses_a_run_that_no_node_would_begin() {
    let mesh = Mesh::new(MockServer::new(|_, _| None).await);
    let home = TempDir::new().unwrap();
    let node = mesh.start("desk", &home, &[]).await;
    mesh.drain(&node).await;
    let body = r#"{"query": "pay", "background": true}"#;
    let refused = post_with(&node.url(), "/v1/agents/ana/run", body, mesh.headers("ana")).await;
    assert_eq!(refused.status, 503, "{}", refused.detail());
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_run_that_waits_for_its_agent_survives_a_restart_of_its_only_node() {
    let (mesh, home) = (
        Mesh::new(MockServer::new(|_, _| None).await),
        TempDir::new().unwrap(),
    );
    let address = lab::free_address();
    let start_server =
        || MockServer::at(address, |_, _| reply_json(200, &json!({"answer": "fine"})));
    let server = start_server().await;
    let agent = format!("http: {{url: '{}', health: /healthz}}", server.url("/run"));
    write_agent(mesh.agents.path(), "ana", &agent);
    let node = mesh.start("desk", &home, &[]).await;
    // A token waits at a node that has just started, and the run must come before the next health check.
    mesh.call("ana", &node, Method::GET, "/v1/agents").await;
    drop(server);
    sleep(Duration::from_millis(10)).await;
    let run = mesh.begin_run(&node, "pay").await;
    sleep(Duration::from_millis(500)).await;
    node.stop().await;

    let server = start_server().await;
    let node = mesh.start("desk", &home, &[]).await;
    let state = mesh.end_of(&node, &run).await;
    assert_eq!(state["answer"], "fine", "{state}");
    let requests = server.requests();
    assert_eq!(requests.iter().filter(|it| it.path == "/run").count(), 1);
    node.kill().await;
}

/// Kills the node that runs a run, and returns the headers of each attempt, and the last state.
async fn kill_during_run(agent: &str) -> (Vec<hyper::HeaderMap>, Value) {
    let is_first = std::sync::atomic::AtomicBool::new(true);
    let server = agent_server(move |_| {
        let is_first = is_first.swap(false, std::sync::atomic::Ordering::Relaxed);
        (!is_first).then(|| (200, json!({"answer": "paid"})))
    });
    let mesh = Mesh::with_own_server(server.await, agent);
    let home = TempDir::new().unwrap();
    let node = mesh.start("desk", &home, &[]).await;
    let run = mesh.begin_run(&node, "pay").await;
    eventually("the run has begun", || mesh.count_runs() == 1).await;
    kill_and_wait(node).await;
    let node = mesh.start("desk", &home, &[]).await;
    let state = mesh.end_of(&node, &run).await;
    node.kill().await;
    let runs = mesh
        .model
        .requests()
        .into_iter()
        .filter(|it| it.path == "/run");
    (runs.map(|it| it.headers).collect(), state)
}

#[tokio::test(start_paused = true)]
async fn a_run_with_an_idempotency_key_begins_again_with_the_same_headers() {
    let (attempts, state) = kill_during_run("idempotency_key: true\n  ").await;
    assert_eq!(
        (attempts.len(), &state["answer"]),
        (2, &json!("paid")),
        "{state}"
    );
    for headers in attempts {
        assert_eq!(headers["idempotency-key"], "order-7");
        assert_eq!(headers["x-astromesh-depth"], "3");
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_that_may_have_acted_does_not_begin_again() {
    let (attempts, state) = kill_during_run("").await;
    let detail = state["detail"].as_str().unwrap();
    assert!(
        attempts.len() == 1 && detail.contains("outcome is unknown"),
        "{state}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_refused_stream_fails_after_one_run_also_behind_its_last_event() {
    let events = [
        json!({"type": "response.created", "response": {"status": "in_progress"}}),
        json!({"type": "response.output_text.delta", "delta": "One"}),
        json!({"type": "response.completed", "response": {"status": "completed"}}),
    ];
    let events = events.map(|event| format!("data: {event}\n\n"));
    // The input of a request is the stream that answers it.
    let model = MockServer::new(|request, _| {
        reply(
            200,
            "text/event-stream",
            request.json()["input"].as_str()?.to_owned(),
        )
    });
    let (mesh, home) = (Mesh::new(model.await), TempDir::new().unwrap());
    let node = mesh.start("desk", &home, &[]).await;
    let mut scenes = Vec::from(Refusal::UNCLEAR.map(|refusal| (refusal, 3)));
    for refusal in Refusal::OF_CONTENT {
        scenes.extend([(refusal, 3), (refusal, 2)]);
    }
    for (earlier, (refusal, count)) in scenes.into_iter().enumerate() {
        let input = events[..count].concat() + &refusal.event(ModelApi::Responses, count);
        let body = json!({"model": "m", "input": input, "background": true, "stream": true});
        let answer = post_with(
            &node.url(),
            "/v1/responses",
            &body.to_string(),
            mesh.headers("ana"),
        )
        .await;
        let text = String::from_utf8(answer.body).unwrap();
        let scene = format!("{refusal:?} after {count} events: {text}");
        for end in ["completed", "failed"] {
            let found = text.matches(&format!("event: response.{end}")).count();
            assert_eq!(found, usize::from(end == "failed"), "{scene}");
        }
        assert!(text.contains(refusal.message()), "{scene}");
        let first = text.lines().find_map(|line| line.strip_prefix("data: "));
        let first: Value = serde_json::from_str(first.unwrap()).unwrap();
        let path = format!(
            "/v1/responses/{}",
            first["response"]["id"].as_str().unwrap()
        );
        assert_eq!(
            mesh.end_of(&node, &path).await["status"],
            "failed",
            "{scene}"
        );
        let requests = mesh.model.requests();
        let runs = requests.iter().filter(|it| it.path == "/v1/responses");
        assert_eq!(runs.count(), earlier + 1, "{scene}");
    }
    node.kill().await;
}
