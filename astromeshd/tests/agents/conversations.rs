//! Tests that conversations go on when their node is gone, without a session store.

use crate::program;
use crate::support::{
    CHAT, QUICK, Reports, STEADY, TestNode, eventually, folder_with_agent, get, kill_and_wait,
    node_that_ran, post_with, run_with_headers, wait_for_members,
};
use astromesh_agents::SESSION_PATH;
use astromesh_core::api::{
    HOPS_HEADER, IDEMPOTENCY_KEY, NodeServers, RunAnswer, ServerList, SystemStatus,
};
use astromesh_core::http::Answer;
use astromesh_core::streams::sse::Parser;
use astromesh_router::SERVERS_PATH;
use astromeshd::Daemon;
use hyper::HeaderMap;
use hyper::header::HeaderValue;
use lab::servers::scripted::{
    MockServer, ReceivedRequest, call_response, reply_json, stream_response, text_response,
};
use lab::{DaemonProcess, Link, VirtualNetwork, free_port, spec};
use maia::Url;
use maia::key::{Key, Keys, Scope};
use maia::wire::NODE_ID_HEADER;
use serde_json::{Value, json};
use std::process::Command;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::sleep;

/// A gateway, and workers that host the agent `ana`.
struct Mesh {
    gateway: Daemon,
    workers: Vec<Daemon>,
    model: MockServer,
    folder: TempDir,
    key: Option<Key>,
}

impl Mesh {
    /// Starts a mesh in which each worker has these limits.
    async fn start(limits: &[&str]) -> Self {
        Self::start_with(limits, None).await
    }

    async fn start_with(limits: &[&str], key: Option<Key>) -> Self {
        let answer = |request: &ReceivedRequest, _| text_response(&format!("{}!", last(request)));
        Self::start_agent("", MockServer::new(answer).await, limits, key).await
    }

    /// Starts a mesh with this agent, which uses `model`.
    async fn start_agent(
        agent: &str,
        model: MockServer,
        limits: &[&str],
        key: Option<Key>,
    ) -> Self {
        let agent = format!("model: {{primary: {{provider: p, model: m}}}}\n  {agent}");
        let gateway = TestNode::new("gateway")
            .mesh(QUICK)
            .services("agents: false, inference: false")
            .key(&key.as_ref().map(Key::expose).unwrap_or_default());
        let mut mesh = Self {
            gateway: gateway.start().await,
            key,
            workers: Vec::new(),
            model,
            folder: folder_with_agent("ana", &agent),
        };
        for (number, limits) in limits.iter().enumerate() {
            mesh.add(&format!("worker-{number}"), limits).await;
        }
        // Only then another one can go on with a run.
        eventually("the gateway knows the agents of all workers", async || {
            let servers = get(&mesh.gateway, SERVERS_PATH).await;
            if mesh.key.is_some() {
                // It is refused, and these tests need no list.
                return true;
            }
            let nodes = servers.json::<ServerList>().unwrap().nodes;
            let has_agent = |node: &&NodeServers| node.agents.iter().any(|it| it.name == "ana");
            nodes.iter().filter(has_agent).count() == limits.len()
        })
        .await;
        mesh
    }

    async fn add(&mut self, name: &str, limits: &str) {
        let worker = TestNode::new(name)
            .mesh(QUICK)
            .seed(&self.gateway)
            .model_server(&self.model)
            .limits(limits)
            .folder(&self.folder)
            .key(&self.key.as_ref().map(Key::expose).unwrap_or_default());
        self.workers.push(worker.start().await);
        let all: Vec<_> = self.workers.iter().chain([&self.gateway]).collect();
        wait_for_members(&all).await;
    }

    /// The token of a client, if the mesh has a key.
    fn headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        if let Some(key) = &self.key {
            let token = Keys::from(key.clone()).sign_token("eve", [Scope::Run]);
            let token = HeaderValue::from_str(&token.unwrap()).unwrap();
            headers.insert("x-api-key", token);
        }
        headers
    }

    /// Has the gateway choose the worker. Returns its name, and the steps that tell of lost turns.
    async fn ask(&self, session: &str, query: &str) -> (String, usize) {
        let answer = run_with_headers(&self.gateway, "ana", session, query, self.headers()).await;
        let node = node_that_ran(&answer);
        let steps = answer.json::<RunAnswer>().unwrap().steps;
        let lost = steps.iter().filter(|step| step["type"] == "history");
        (node, lost.count())
    }

    /// Has this worker run the request, as another gateway may do.
    async fn ask_at(&self, worker: usize, session: &str, query: &str) {
        let mut headers = HeaderMap::new();
        headers.insert(HOPS_HEADER, HeaderValue::from(1));
        let id = HeaderValue::from_str(self.gateway.id().as_str()).unwrap();
        headers.insert(NODE_ID_HEADER, id);
        let worker = &self.workers[worker];
        let answer = run_with_headers(worker, "ana", session, query, headers).await;
        assert_eq!(node_that_ran(&answer), worker.name());
    }

    /// Kills the worker with this name.
    async fn kill(&mut self, name: &str) {
        let place = self.workers.iter().position(|node| node.name() == name);
        kill_and_wait(self.workers.remove(place.unwrap())).await;
    }

    /// The name of the worker that runs a request.
    fn running(&self) -> String {
        let is_running = |worker: &&Daemon| worker.in_flight() > 0;
        let worker = self.workers.iter().find(is_running);
        worker.unwrap().name().to_owned()
    }

    /// How many updates of sessions and runs each worker has received, the fewest first.
    async fn updates(&self) -> Vec<u32> {
        let mut updates = Vec::new();
        for worker in &self.workers {
            let metrics = worker.metrics().await;
            let is_update =
                |line: &&str| line.contains("requests_total") && line.contains(SESSION_PATH);
            let counts = metrics.lines().filter(is_update);
            let counts =
                counts.map(|line| line.rsplit(' ').next().unwrap().parse::<u32>().unwrap());
            updates.push(counts.sum());
        }
        updates.sort_unstable();
        updates
    }

    /// The questions of the last request to the model.
    fn seen(&self) -> Vec<String> {
        let request = self.model.requests().pop().unwrap();
        texts(&request).into_iter().step_by(2).collect()
    }
}

fn texts(request: &ReceivedRequest) -> Vec<String> {
    let body = request.json();
    let messages = body["messages"].as_array().unwrap().iter();
    let text = |message: &Value| message["content"].as_str().unwrap().to_owned();
    messages.map(text).collect()
}

fn last(request: &ReceivedRequest) -> String {
    texts(request).pop().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_conversation_goes_on_when_its_node_is_killed() {
    let mut mesh = Mesh::start(&["", "", ""]).await;
    let mut owner = String::new();
    for query in ["1", "2", "3", "4"] {
        owner = mesh.ask("s", query).await.0;
    }
    mesh.kill(&owner).await;
    let (next, lost) = mesh.ask("s", "5").await;
    assert_ne!(next, owner);
    let messages = texts(&mesh.model.requests()[4]);
    assert_eq!(
        messages,
        ["1", "1!", "2", "2!", "3", "3!", "4", "4!", "5"],
        "9 messages"
    );
    mesh.kill(&next).await;
    let (_, lost_later) = mesh.ask("s", "6").await;
    assert_eq!(mesh.seen(), ["1", "2", "3", "4", "5", "6"]);
    assert_eq!((lost, lost_later), (0, 0));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_conversation_survives_crashes_one_after_the_other() {
    let mut mesh = Mesh::start(&["", "", "", "", ""]).await;
    mesh.ask("s", "1").await;
    for _ in 0..3 {
        let mut with_copy = Vec::new();
        eventually("three nodes have the session", async || {
            with_copy.clear();
            for worker in &mesh.workers {
                let status = get(worker, "/v1/system/status").await;
                if status.json::<SystemStatus>().unwrap().node.sessions.kept > 0 {
                    with_copy.push(worker.name().to_owned());
                }
            }
            with_copy.len() >= 3
        })
        .await;
        mesh.kill(&with_copy[0]).await;
    }
    // On a busy machine, the short timeouts of this mesh may have expired for the survivors, too.
    wait_for_members(&[&mesh.gateway, &mesh.workers[0], &mesh.workers[1]]).await;
    mesh.ask("s", "2").await;
    assert_eq!(mesh.seen(), ["1", "2"]);
}

#[tokio::test(start_paused = true)]
async fn with_a_key_only_its_holders_exchange_turns() {
    let mut mesh = Mesh::start_with(&["", ""], Some(Key::generate())).await;
    let (owner, _) = mesh.ask("s", "1").await;
    mesh.kill(&owner).await;
    assert_eq!(mesh.ask("s", "2").await.1, 0);
    assert_eq!(mesh.seen(), ["1", "2"]);
    let url = mesh.workers[0].url();
    let answer = post_with(&url, SESSION_PATH, "{}", mesh.headers()).await;
    assert_eq!(answer.status, 403, "{}", answer.detail());
}

#[tokio::test(start_paused = true)]
async fn turns_that_two_nodes_run_at_once_are_in_one_order_everywhere() {
    let mesh = Mesh::start(&["", "", ""]).await;
    mesh.ask_at(0, "s", "first").await;
    tokio::join!(
        mesh.ask_at(0, "s", "a"),
        mesh.ask_at(1, "s", "b"),
        mesh.ask_at(2, "s", "c")
    );
    mesh.ask_at(2, "s", "next").await;
    let order = mesh.seen();
    let mut sorted = order.clone();
    sorted.sort_unstable();
    assert_eq!(sorted, ["a", "b", "c", "first", "next"]);
    assert_eq!((&*order[0], &*order[4]), ("first", "next"));
    for worker in [0, 1] {
        mesh.ask_at(worker, "s", "again").await;
        assert_eq!(mesh.seen()[..5], order, "worker {worker}");
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_without_copies_are_passed_over() {
    // Members without this route answer 404, too.
    const NONE: &str = "session_copies: 0";
    let mut mesh = Mesh::start(&[NONE, NONE, "", "", NONE]).await;
    mesh.ask_at(2, "s", "1").await;
    mesh.ask_at(2, "s", "2").await;
    mesh.kill("worker-2").await;
    mesh.ask_at(2, "s", "3").await;
    assert_eq!(mesh.seen(), ["1", "2", "3"]);
    mesh.ask_at(0, "s", "4").await;
    assert_eq!(mesh.seen(), ["4"], "its conversations stay on one node");
}

#[tokio::test(start_paused = true)]
async fn conversations_survive_a_restart_of_all_nodes_one_by_one() {
    let mut mesh = Mesh::start(&["", "", ""]).await;
    for session in ["a", "b", "c", "d"] {
        mesh.ask(session, "1").await;
    }
    for number in 0..3 {
        mesh.workers.remove(0).stop().await;
        mesh.add(&format!("new-{number}"), "").await;
    }
    for session in ["a", "b", "c", "d"] {
        mesh.ask(session, "2").await;
        assert_eq!(mesh.seen(), ["1", "2"], "{session}");
    }
}

#[tokio::test(start_paused = true)]
async fn conversations_are_there_after_all_nodes_were_off() {
    let model = MockServer::new(|_, _| text_response("yes")).await;
    let start = async |home: &TempDir| {
        TestNode::new("desk")
            .model_server(&model)
            .agent("ana", "model: {primary: {provider: p, model: m}}")
            .home(home)
            .start()
            .await
    };
    let ask = async |node: &Daemon, session: &Value, query: &str| {
        let body = json!({"query": query, "session_id": session}).to_string();
        let answer = post_with(&node.url(), "/v1/agents/ana/run", &body, HeaderMap::new()).await;
        let answer = answer.json::<RunAnswer>().unwrap();
        let seen = texts(&model.requests().pop().unwrap());
        let is_lost = answer.steps.iter().any(|step| step["type"] == "history");
        (json!(answer.session_id), seen.len(), is_lost)
    };
    let home = TempDir::new().unwrap();
    let node = start(&home).await;
    let (session, ..) = ask(&node, &Value::Null, "1").await;
    node.stop().await;
    let node = start(&home).await;
    assert_eq!(ask(&node, &session, "2").await, (session.clone(), 3, false));

    // A kill leaves what the file has when the answer arrives.
    let (file, after_kill) = ("node-desk/sessions.jsonl", TempDir::new().unwrap());
    let stored = || std::fs::read_to_string(home.path().join(file)).unwrap();
    std::fs::create_dir(after_kill.path().join("node-desk")).unwrap();
    std::fs::write(after_kill.path().join(file), stored()).unwrap();
    node.kill().await;
    let node = start(&after_kill).await;
    assert_eq!(ask(&node, &session, "3").await, (session.clone(), 5, false));
    node.kill().await;

    let node = start(&TempDir::new().unwrap()).await;
    assert_eq!(ask(&node, &session, "4").await, (session, 1, true));
    node.kill().await;
}

#[tokio::test]
async fn a_stop_and_a_start_send_only_the_turns_that_the_other_node_lacks() {
    const AGENT: &str = "model: {primary: {provider: p, model: m}}";
    const TURN_BYTES: usize = 100_000;
    let (model, home) = (
        MockServer::new(|_, _| text_response("yes")).await,
        TempDir::new().unwrap(),
    );
    let worker = |name| {
        TestNode::new(name)
            .mesh(STEADY)
            .model_server(&model)
            .agent("ana", AGENT)
    };
    let query = "x".repeat(TURN_BYTES);
    let ask = async |node: &Daemon, session: &str| {
        let answer = run_with_headers(node, "ana", session, &query, HeaderMap::new());
        assert_eq!(answer.await.status, 200);
    };
    let (link, address) = (Link::new(Duration::ZERO, 10_000), lab::free_address());
    let url = format!("http://{}", link.relay_to(address));
    let stays = worker("stays")
        .port(address.port())
        .advertise(&url)
        .start()
        .await;
    let leaves = worker("leaves").home(&home).seed(&stays).start().await;
    wait_for_members(&[&stays, &leaves]).await;
    for session in ["1", "2", "3", "4", "5"] {
        ask(&leaves, session).await;
    }
    let has = async |sessions| stays.status().await.node.sessions.kept == sessions;
    eventually("both have the sessions", async || has(5).await).await;

    let before = link.uploaded_bytes();
    leaves.stop().await;
    let alone = TestNode::new("leaves")
        .model_server(&model)
        .agent("ana", AGENT);
    let alone = alone.home(&home).start().await;
    ask(&alone, "6").await;
    alone.stop().await;
    let back = worker("leaves").home(&home).seed(&stays).start().await;
    eventually("the new session is copied", async || has(6).await).await;
    back.stop().await;
    assert_eq!((link.uploaded_bytes() - before) / TURN_BYTES, 1);
}

/// Without a key, a node refuses the copies of a newcomer until it has reached it.
#[tokio::test(start_paused = true)]
async fn a_newcomer_that_is_reached_late_gives_its_sessions_to_all_recipients() {
    let model = MockServer::new(|_, _| text_response("yes")).await;
    let worker = |name| {
        TestNode::new(name)
            .model_server(&model)
            .agent("ana", "model: {primary: {provider: p, model: m}}")
    };
    let mut wrong = Vec::new();
    for seconds in [0, 2, 5] {
        let home = TempDir::new().unwrap();
        let alone = worker("newcomer").home(&home).start().await;
        run_with_headers(&alone, "ana", "before", "1", HeaderMap::new()).await;
        alone.stop().await;

        let first = worker("first").mesh(STEADY).start().await;
        let second = worker("second").mesh(STEADY).seed(&first).start().await;
        wait_for_members(&[&first, &second]).await;
        let (link, address) = (Link::new(Duration::ZERO, 10_000), lab::free_address());
        let url = format!("http://{}", link.relay_to(address));
        link.pause(Duration::from_secs(seconds));
        let newcomer = worker("newcomer").mesh(STEADY).home(&home).seed(&first);
        let newcomer = newcomer.port(address.port()).advertise(&url).start().await;
        sleep(Duration::from_millis(1_500)).await;
        let mut headers = HeaderMap::new();
        headers.insert(HOPS_HEADER, HeaderValue::from(1));
        headers.insert(NODE_ID_HEADER, first.id().as_str().parse().unwrap());
        let answer = run_with_headers(&newcomer, "ana", "meanwhile", "1", headers).await;
        assert_eq!(node_that_ran(&answer), "newcomer");

        sleep(Duration::from_secs(20)).await;
        for node in [first, second, newcomer] {
            let kept = node.status().await.node.sessions.kept;
            if kept != 2 {
                wrong.push(format!("after {seconds} s, {} has {kept}", node.name()));
            }
            node.kill().await;
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_always_refuses_copies_is_soon_left_alone() {
    let mesh = Mesh::start(&["", "session_copies: 0"]).await;
    mesh.ask_at(0, "s", "1").await;
    sleep(Duration::from_secs(15)).await;
    let updates = mesh.updates().await;
    assert!(updates[1] > 0, "{updates:?}");
    sleep(Duration::from_secs(30)).await;
    assert_eq!(mesh.updates().await, updates);
}

#[tokio::test(start_paused = true)]
async fn only_members_may_exchange_turns() {
    let mesh = Mesh::start(&["", ""]).await;
    mesh.ask("s", "secret").await;
    let body = json!({
        "agent": "ana", "id": "s", "key": "s", "known": [],
        "turns": {"removed": [u64::MAX, 0], "turns": []},
    });
    let worker = &mesh.workers[0];
    let send = async |headers| {
        let answer = post_with(&worker.url(), SESSION_PATH, &body.to_string(), headers).await;
        assert!(!answer.detail().contains("secret"));
        answer.status
    };
    assert_eq!(send(HeaderMap::new()).await, 403);
    let mut headers = HeaderMap::new();
    headers.insert(HOPS_HEADER, HeaderValue::from(1));
    headers.insert(NODE_ID_HEADER, HeaderValue::from_static("unknown"));
    assert_eq!(send(headers.clone()).await, 403);
    // What a member sends may be wrong, too.
    headers.insert(NODE_ID_HEADER, mesh.gateway.id().as_str().parse().unwrap());
    let no_name =
        r#"{"agent":"a b","id":"s","key":"s","known":[],"turns":{"removed":[0,0],"turns":[]}}"#;
    for body in ["", "{", "[]", r#"{"agent":"ana"}"#, no_name] {
        let answer = post_with(&worker.url(), SESSION_PATH, body, headers.clone()).await;
        assert_eq!(answer.status, 400, "{body}");
        assert!(!answer.detail().is_empty());
    }
    mesh.ask("s", "2").await;
    assert_eq!(mesh.seen(), ["secret", "2"]);
}

/// Runs a turn at a process, as its client. Returns the questions that the model got.
async fn ask_process(node: &DaemonProcess, model: &MockServer, query: &str) -> Vec<String> {
    let body = json!({"query": query, "session_id": "s"}).to_string();
    let answer = node.post("/v1/agents/ana/run", &body).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());
    let requests = model.requests().into_iter().map(|request| texts(&request));
    let mut asked = requests.filter(|texts| texts.last().unwrap() == query);
    asked.next_back().unwrap().into_iter().step_by(2).collect()
}

#[tokio::test]
#[ignore = "needs root, ip and iptables"]
async fn turns_of_both_sides_of_a_partition_are_in_one_order() {
    let network = VirtualNetwork::create(3).unwrap();
    let address = format!("{}:0", network.address(254)).parse().unwrap();
    let model = MockServer::at(address, |_, _| text_response("yes")).await;
    let mut nodes: Vec<DaemonProcess> = Vec::new();
    for host in 1..=3 {
        let name = format!("node-{host}");
        let seeds: Vec<_> = nodes.first().map(|node| &node.url).into_iter().collect();
        let providers = format!(
            "  providers: [{{name: p, base_url: '{}', models: [m]}}]\n",
            model.url("/v1")
        );
        let spec = spec(&name, "host: 0.0.0.0", "", QUICK, &seeds) + &providers;
        let url = format!("http://{}:8000", network.address(host));
        let folder = folder_with_agent("ana", "model: {primary: {provider: p, model: m}}");
        let command = network.on_host(host, &program());
        nodes.push(DaemonProcess::start_in(folder, command, &name, &url, &spec).await);
    }
    lab::wait_for_members(&nodes).await;
    ask_process(&nodes[0], &model, "before").await;

    network.cut(&[1], &[2, 3], "DROP");
    let lost = async |node: &DaemonProcess| {
        let members = node.mesh().await.members;
        members
            .iter()
            .filter(|member| member.status.as_str() == "dead")
            .count()
    };
    eventually("the sides are apart", async || {
        (
            lost(&nodes[0]).await,
            lost(&nodes[1]).await,
            lost(&nodes[2]).await,
        ) == (2, 1, 1)
    })
    .await;
    for (node, query) in [(0, "a1"), (1, "b1"), (0, "a2"), (2, "b2")] {
        let seen = ask_process(&nodes[node], &model, query).await;
        assert_eq!(seen[0], "before", "{query}: {seen:?}");
    }
    network.heal();
    lab::wait_for_members(&nodes).await;
    // A node is asked again as soon as a request to it has succeeded.
    let mut order = Vec::new();
    eventually("the model sees all turns", async || {
        order = ask_process(&nodes[0], &model, "after").await;
        let mut turns = ["before", "a1", "b1", "a2", "b2"].iter();
        turns.all(|turn| order.iter().filter(|seen| seen == turn).count() == 1)
    })
    .await;
    for node in &nodes[1..] {
        let seen = ask_process(node, &model, "again").await;
        assert_eq!(seen[..order.len()], order);
    }
}

/// Starts a mesh whose agent calls five tools, one after the other. The tool `d` does not answer the first call.
async fn mesh_with_tools(agent: &str) -> (Mesh, MockServer) {
    mesh_with_results(agent, "", "").await
}

/// The same, with this text in each result, and these limits of the workers.
async fn mesh_with_results(agent: &str, text: &'static str, limits: &str) -> (Mesh, MockServer) {
    let tools = MockServer::new(
        move |request, before| match (request.path.as_str(), before) {
            ("/d", 3) => None,
            (path, _) => reply_json(200, &json!({ "tool": path, "text": text })),
        },
    )
    .await;
    let model = MockServer::new(|request, _| {
        let body = request.json();
        let messages = body["messages"].as_array().unwrap().iter();
        let results = messages.filter(|message| message["role"] == "tool").count();
        match ["a", "b", "c", "d", "e"].get(results) {
            Some(name) if body["stream"] == true => {
                stream_response(&format!("I call {name}. "), &[(name, json!({"amount": 7}))])
            }
            Some(name) => call_response(&[(name, json!({"amount": 7}))]),
            None if body["stream"] == true => stream_response("All is paid.", &[]),
            None => text_response("done"),
        }
    });
    let list = ["a", "b", "c", "d", "e"].map(|name| {
        let url = tools.url(&format!("/{name}"));
        format!("{{name: {name}, description: pays, url: '{url}'}}")
    });
    let agent = format!("{agent}\n  tools: [{}]", list.join(", "));
    let mesh = Mesh::start_agent(&agent, model.await, &[limits; 3], None).await;
    (mesh, tools)
}

/// Runs the agent, and kills its node during the fourth call. Returns the name of the node and the answer.
async fn kill_in_the_fourth_call(
    mesh: &mut Mesh,
    tools: &MockServer,
    is_stream: bool,
) -> (String, Answer) {
    let gateway = mesh.gateway.url();
    let answer = tokio::spawn(async move {
        let body = json!({"query": "pay", "stream": is_stream}).to_string();
        post_with(&gateway, "/v1/agents/ana/run", &body, HeaderMap::new()).await
    });
    eventually("the fourth tool is called", || tools.requests().len() == 4).await;
    let owner = mesh.running();
    mesh.kill(&owner).await;
    (owner, answer.await.unwrap())
}

#[tokio::test(start_paused = true)]
async fn a_run_goes_on_with_the_call_that_its_killed_node_had_begun() {
    let (mut mesh, tools) = mesh_with_tools("idempotency_key: true").await;
    let (owner, answer) = kill_in_the_fourth_call(&mut mesh, &tools, false).await;
    assert_ne!(node_that_ran(&answer), owner);
    let run: RunAnswer = answer.json().unwrap();
    assert_eq!((&*run.answer, run.usage.total_tokens), ("done", 6 * 12));
    let called = tools.requests();
    let paths: Vec<_> = called.iter().map(|call| &*call.path).collect();
    assert_eq!(paths, ["/a", "/b", "/c", "/d", "/d", "/e"]);
    let keys: Vec<_> = called
        .iter()
        .map(|call| &call.headers[IDEMPOTENCY_KEY])
        .collect();
    assert_eq!(keys[3], keys[4]);
    assert_ne!(keys[4], keys[5]);
    let steps = run.steps.iter().map(|step| step["type"].as_str().unwrap());
    assert_eq!(
        steps.collect::<Vec<_>>(),
        [["model", "tool"]; 5]
            .concat()
            .into_iter()
            .chain(["model"])
            .collect::<Vec<_>>()
    );
    assert_eq!(
        mesh.model.requests().len(),
        6,
        "no answer of the model was paid twice"
    );
    // Only the conversation remains of the run.
    for worker in &mesh.workers {
        let kept = async || worker.status().await.node.sessions.kept;
        eventually("the log of the run is removed", async || kept().await == 1).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_run_of_a_chat_is_resumed_and_leaves_no_session() {
    let (mut mesh, tools) = mesh_with_tools("idempotency_key: true").await;
    let gateway = mesh.gateway.url();
    let body =
        json!({"model": "agent/ana", "messages": [{"role": "user", "content": "pay"}]}).to_string();
    let kill = async {
        eventually("the fourth tool is called", || tools.requests().len() == 4).await;
        mesh.kill(&mesh.running()).await;
    };
    let (answer, ()) = tokio::join!(post_with(&gateway, CHAT, &body, HeaderMap::new()), kill);
    assert_eq!(answer.status, 200, "{}", answer.detail());
    assert_eq!(tools.requests().len(), 6);
    for worker in &mesh.workers {
        eventually("nothing is kept", async || {
            worker.status().await.node.sessions.kept == 0
        })
        .await;
    }
}

/// Three results of this text are longer than a session may be.
static LONG: LazyLock<String> = LazyLock::new(|| "\"".repeat(30_000));

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_run_that_has_read_much_goes_on_like_a_short_one() {
    for is_stream in [false, true] {
        let (mut mesh, tools) = mesh_with_results("idempotency_key: true", &LONG, "").await;
        let (_, answer) = kill_in_the_fourth_call(&mut mesh, &tools, is_stream).await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
        let called = tools.requests();
        let paths: Vec<_> = called.iter().map(|call| &*call.path).collect();
        assert_eq!(paths, ["/a", "/b", "/c", "/d", "/d", "/e"]);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_run_whose_log_was_too_long_says_so() {
    let limits = "all_sessions_bytes: 200000";
    for (agent, status, calls, reason) in [
        ("", 502, 4, "no other node knows all tools that it called"),
        ("idempotent: true", 200, 9, "they were called again"),
    ] {
        let (mut mesh, tools) = mesh_with_results(agent, &LONG, limits).await;
        let (_, answer) = kill_in_the_fourth_call(&mut mesh, &tools, false).await;
        let body = String::from_utf8_lossy(&answer.body).into_owned();
        assert_eq!(
            (answer.status.as_u16(), tools.requests().len()),
            (status, calls),
            "{body}"
        );
        assert!(body.contains(reason), "{body}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_whose_killed_node_may_have_acted_names_the_tool() {
    for (is_stream, status) in [(false, 502), (true, 200)] {
        let (mut mesh, tools) = mesh_with_tools("").await;
        let (owner, answer) = kill_in_the_fourth_call(&mut mesh, &tools, is_stream).await;
        assert_eq!(answer.status, status);
        let reason = format!("{owner} stopped while it called d: it may have acted");
        let body = String::from_utf8_lossy(&answer.body).into_owned();
        assert!(body.contains(&reason), "{body}");
        assert!(body.contains("has called a and b and c and d"), "{body}");
        assert_eq!(answer.headers.contains_key("x-should-retry"), !is_stream);
        assert_eq!(tools.requests().len(), 4);
    }
}

#[tokio::test(start_paused = true)]
async fn a_streamed_run_goes_on_without_repeating_what_the_client_has() {
    let (mut mesh, tools) = mesh_with_tools("idempotency_key: true").await;
    let (owner, answer) = kill_in_the_fourth_call(&mut mesh, &tools, true).await;
    assert_eq!(answer.status, 200);
    let events = Parser::default().take(&answer.body).unwrap();
    assert_eq!(events.last().unwrap().data, "[DONE]");
    let events = events
        .iter()
        .filter_map(|event| serde_json::from_str::<Value>(&event.data).ok());
    let events: Vec<_> = events.collect();
    let text: String = events
        .iter()
        .filter_map(|event| event["delta"].as_str())
        .collect();
    let expected = "I call a. I call b. I call c. I call d. I call e. All is paid.";
    assert_eq!(text, expected);
    let steps: Vec<_> = events
        .iter()
        .filter_map(|event| event.get("step"))
        .collect();
    let run: RunAnswer = serde_json::from_value(events.last().unwrap().clone()).unwrap();
    assert_eq!(steps, run.steps.iter().collect::<Vec<_>>());
    assert_eq!(steps.len(), 11);
    assert_ne!(run.node, owner);
    assert_eq!(tools.requests().len(), 6);
}

#[tokio::test(start_paused = true)]
async fn of_several_calls_at_once_only_those_without_a_result_are_repeated() {
    // `look` reads and does not answer the first time. `pay` answers.
    let looked = AtomicBool::new(false);
    let tools = MockServer::new(move |request, _| {
        let message = request.json();
        let result = match (&message["method"], &message["params"]["name"]) {
            (method, _) if method == "tools/list" => json!({"tools": [
                {"name": "look", "annotations": {"readOnlyHint": true}}, {"name": "pay"},
            ]}),
            (_, name) if name == "look" && !looked.swap(true, Ordering::Relaxed) => return None,
            (_, name) => json!({"content": [{"type": "text", "text": name}]}),
        };
        reply_json(200, &json!({"id": message["id"], "result": result}))
    })
    .await;
    let model = MockServer::new(|_, before| match before {
        0 => call_response(&[("shop_look", json!({})), ("shop_pay", json!({}))]),
        _ => text_response("done"),
    });
    let url = tools.url("/mcp");
    let agent = format!("tools: [{{name: shop, type: mcp, url: '{url}'}}]");
    let mut mesh = Mesh::start_agent(&agent, model.await, &["", "", ""], None).await;
    let gateway = mesh.gateway.url();
    let answer = tokio::spawn(async move {
        let body = json!({"query": "buy"}).to_string();
        post_with(&gateway, "/v1/agents/ana/run", &body, HeaderMap::new()).await
    });
    // The beginning of the run, the answer of the model and the result of `pay`.
    eventually("the result is logged", async || {
        mesh.updates().await >= vec![0, 3, 3]
    })
    .await;
    let owner = mesh.running();
    mesh.kill(&owner).await;
    let answer = answer.await.unwrap();
    assert_ne!(node_that_ran(&answer), owner);
    let calls = tools.requests().into_iter().map(|request| request.json());
    let calls = calls.filter(|call| call["method"] == "tools/call");
    let mut names: Vec<_> = calls.map(|call| call["params"]["name"].clone()).collect();
    names.sort_by_key(ToString::to_string);
    assert_eq!(names, ["look", "look", "pay"]);
    let request = mesh.model.requests().pop().unwrap().json();
    let results = request["messages"].as_array().unwrap()[2..].iter();
    let results: Vec<_> = results.map(|message| message["content"].clone()).collect();
    assert_eq!(results, ["look", "pay"]);
}

/// Starts a worker process with the agent `ana`.
async fn worker_process(
    command: Command,
    name: &str,
    model: &MockServer,
    seeds: &[&Url],
) -> DaemonProcess {
    let port = free_port(&["127.0.0.1"]);
    let api = format!("host: 127.0.0.1, port: {port}");
    let provider = format!("{{name: p, base_url: '{}', models: [m]}}", model.url("/v1"));
    let spec = spec(name, &api, "", QUICK, seeds) + &format!("  providers: [{provider}]\n");
    let folder = folder_with_agent("ana", "model: {primary: {provider: p, model: m}}");
    let url = format!("http://127.0.0.1:{port}");
    DaemonProcess::start_in(folder, command, name, &url, &spec).await
}

/// The sessions of upgraded nodes survive the upgrade of all others, and a restart.
#[tokio::test]
#[ignore = "`.ci/run upgrade` runs it with the program of the last release"]
async fn sessions_of_new_nodes_survive_an_upgrade_from_the_last_release() {
    let released = std::env::var("RELEASED_ASTROMESHD").expect("the path of the program");
    let model = MockServer::new(|_, _| text_response("yes")).await;
    let mut nodes = vec![worker_process(program(), "new-0", &model, &[]).await];
    for name in ["old-1", "old-2"] {
        let seed = nodes[0].url.clone();
        nodes.push(worker_process(lab::program(&released), name, &model, &[&seed]).await);
    }
    lab::wait_for_members(&nodes).await;
    // As if a gateway had chosen the new node.
    let mut headers = HeaderMap::new();
    headers.insert(HOPS_HEADER, HeaderValue::from(1));
    headers.insert(NODE_ID_HEADER, nodes[1].id.parse().unwrap());
    let path = "/v1/agents/ana/run";
    let answer = post_with(&nodes[0].url, path, r#"{"query":"1"}"#, headers).await;
    let session = answer.json::<RunAnswer>().unwrap().session_id;
    for number in 1..=3 {
        // The old nodes first.
        let mut replaced = nodes.remove(usize::from(number < 3));
        replaced.signal("-TERM");
        assert_eq!(replaced.exit_code().await, Some(0));
        let (name, seed) = (format!("new-{number}"), nodes[0].url.clone());
        nodes.push(worker_process(program(), &name, &model, &[&seed]).await);
        lab::wait_for_members(&nodes).await;
        let query = format!("{}", number + 1);
        let body = json!({"query": query, "session_id": session}).to_string();
        let answer = nodes[1].post(path, &body).await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
        let request = model.requests().pop().unwrap();
        assert_eq!(
            texts(&request).len(),
            2 * number + 1,
            "after {number} restarts"
        );
    }
}
