//! Model servers that nobody named: which ones are found, and who can use them.

use crate::Daemon;
use astromesh_core::config::settings::Seed;
use astromesh_core::http::{Body, empty, full, read_bounded};
use astromesh_models::FoundServer;
use astromesh_server::{ClientAddr, Handler};
use hyper::{Method, Request};
use lab::servers::scripted::{MockServer, reply};
use maia::key::Key;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

const NOT_SHARED: &str = "; not shared with other machines until the mesh requires a key";

const LIST: (u16, &str) = (
    200,
    r#"{"object":"list","data":[{"id":"q","owned_by":"library"}]}"#,
);

const VLLM_LIST: (u16, &str) = (
    200,
    r#"{"object":"list","data":[{"id":"r","owned_by":"vllm"}]}"#,
);

/// What exo could run, and what runs.
const EXO_LISTS: [(u16, &str); 2] = [
    (
        200,
        r#"{"object":"list","data":[{"id":"s","owned_by":"exo"},{"id":"t","owned_by":"exo"}]}"#,
    ),
    (200, r#"{"models":[{"name":"t","model":"t","size":0}]}"#),
];

/// LM Studio answers so at any path that it does not know.
const NO_LIST: (u16, &str) = (
    200,
    r#"{"error":"Unexpected endpoint or method. (GET /v1/models)"}"#,
);

/// A server that gives these answers, the last one for ever. Returns its port, and how many requests it has had.
async fn serve(answers: &'static [(u16, &'static str)]) -> (u16, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = listener.local_addr().expect("it listens").port();
    let requests = Arc::<AtomicUsize>::default();
    let counter = Arc::clone(&requests);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            drop(stream.read(&mut [0; 4_096]).await);
            let number = counter.fetch_add(1, Ordering::Relaxed);
            let (status, body) = answers[number.min(answers.len() - 1)];
            let length = body.len();
            let kind = if body.starts_with("<html>") {
                "text/html"
            } else {
                "application/json"
            };
            let answer = format!(
                "HTTP/1.1 {status} X\r\ncontent-type: {kind}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
            );
            drop(stream.write_all(answer.as_bytes()).await);
        }
    });
    (port, requests)
}

/// The response to a client at this address.
async fn ask(daemon: &Daemon, client: &str, method: Method, path: &str, body: Body) -> String {
    let address = |text: &str| text.parse().expect("an address");
    let client = ClientAddr::new(address(client), address("10.0.0.1:8000"));
    let request = Request::builder().method(method).uri(path);
    let request = request.header("host", "x:8000").body(body);
    let response = Arc::clone(&daemon.app).handle(&client, request.expect("it is valid"));
    let body = read_bounded(response.await.into_body(), 1_000_000).await;
    String::from_utf8(body.expect("it is short").to_vec()).expect("it is text")
}

#[tokio::test]
async fn found_servers_are_for_this_machine_until_the_mesh_has_a_key() {
    const HERE: &str = "127.0.0.1:4711";
    const ELSEWHERE: &str = "10.0.0.9:4711";
    const QUESTION: &str = r#"{"model":"q","messages":[]}"#;
    let (ollama, _) = serve(&[LIST]).await;
    let (other, requests) = serve(&[NO_LIST]).await;
    let (secured, _) = serve(&[(401, "")]).await;
    let (login_page, _) = serve(&[(403, "<html>Log in</html>")]).await;
    let (loading, _) = serve(&[(503, ""), VLLM_LIST]).await;
    let places = vec![
        (ollama, "Ollama"),
        (other, "LM Studio"),
        (login_page, "LocalAI"),
        (secured, "Jan"),
        (loading, "vLLM"),
    ];
    let daemon = Daemon::start(Daemon::settings(&[])).await;
    let daemon = daemon.expect("it starts");
    let models = Arc::clone(&daemon.app.models);
    let mut found = models.found.subscribe();
    let finding = tokio::spawn(models.find_servers(places));
    let mut wait_for = async |number: usize| {
        let is_number =
            |found: &Option<Vec<_>>| found.as_ref().is_some_and(|all| all.len() == number);
        let all = timeout(Duration::from_secs(30), found.wait_for(is_number)).await;
        let all = all.expect("they are found in time").expect("it runs");
        let lines = all.iter().flatten().map(FoundServer::describe);
        lines.collect::<Vec<_>>()
    };
    let lines = wait_for(2).await;
    assert_eq!(
        lines[0],
        format!("Found Ollama on port {ollama}: 1 model{NOT_SHARED}")
    );
    assert!(lines[1].starts_with(&format!("Jan on port {secured} wants a key: set")));

    let (get, post) = (Method::GET, Method::POST);
    for path in ["/api/tags", "/v1/models", "/v1/mesh/servers", "/"] {
        let shows_model = |page: &str| page.contains("\"q\"") || page.contains(">q<");
        let seen = ask(&daemon, HERE, get.clone(), path, empty()).await;
        assert!(shows_model(&seen), "{path}: {seen}");
        let seen = ask(&daemon, ELSEWHERE, get.clone(), path, empty()).await;
        assert!(!shows_model(&seen), "{path}: {seen}");
    }
    let path = "/v1/chat/completions";
    let answer = ask(&daemon, HERE, post.clone(), path, full(QUESTION)).await;
    assert!(answer.contains("library"), "the server answers: {answer}");
    let answer = ask(&daemon, ELSEWHERE, post, path, full(QUESTION)).await;
    assert!(answer.contains("model_not_found"), "{answer}");

    // The next look finds the server that was loading its model, and leaves other programs alone.
    assert_eq!(
        wait_for(3).await[2],
        format!("Found vLLM on port {loading}: 1 model{NOT_SHARED}")
    );
    assert_eq!(requests.load(Ordering::Relaxed), 1);
    finding.abort();
    daemon.kill().await;
}

#[tokio::test]
async fn only_the_models_that_exo_runs_count() {
    let (exo, _) = serve(&EXO_LISTS).await;
    let daemon = Daemon::start(Daemon::settings(&[])).await;
    let daemon = daemon.expect("it starts");
    let models = Arc::clone(&daemon.app.models);
    let mut found = models.found.subscribe();
    let finding = tokio::spawn(models.find_servers(vec![(exo, "exo")]));
    let is_found = |found: &Option<Vec<_>>| found.as_ref().is_some_and(|all| !all.is_empty());
    let all = timeout(Duration::from_secs(30), found.wait_for(is_found)).await;
    let all = all.expect("it is found in time").expect("it runs").clone();
    let lines: Vec<_> = all.iter().flatten().map(FoundServer::describe).collect();
    assert_eq!(
        lines,
        [format!("Found exo on port {exo}: 1 model{NOT_SHARED}")]
    );
    finding.abort();
    daemon.kill().await;
}

#[tokio::test]
async fn members_with_the_key_can_use_found_servers() {
    let (ollama, _) = serve(&[LIST]).await;
    let key = Key::generate().expose();
    let settings = Daemon::settings(&[("ASTROMESH_KEY", &key)]);
    let daemon = Daemon::start(settings).await.expect("it starts");
    let models = Arc::clone(&daemon.app.models);
    let mut found = models.found.subscribe();
    let finding = tokio::spawn(Arc::clone(&models).find_servers(vec![(ollama, "Ollama")]));
    let look = timeout(Duration::from_secs(30), found.wait_for(Option::is_some)).await;
    assert!(look.expect("it looks at once").is_ok());
    let servers = models.providers().servers();
    assert!(servers.iter().any(|server| server.name == "ollama"));
    let lines: Vec<_> = found
        .borrow()
        .iter()
        .flatten()
        .map(FoundServer::describe)
        .collect();
    assert_eq!(lines, [format!("Found Ollama on port {ollama}: 1 model")]);
    finding.abort();
    daemon.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_stopped_server_is_named_to_the_clients_that_could_use_it_and_is_no_problem() {
    const HERE: &str = "127.0.0.1:4711";
    const ADVICE: &str = "desk/ollama had it, and has stopped: start that server";
    let chat = async |daemon: &Daemon, client: &str, model: &str| {
        let body = full(format!(r#"{{"model":"{model}","messages":[]}}"#));
        ask(daemon, client, Method::POST, "/v1/chat/completions", body).await
    };
    for key in [String::new(), Key::generate().expose()] {
        let is_on = Arc::new(AtomicBool::new(true));
        let state = Arc::clone(&is_on);
        let server = MockServer::with_list(move |_, _| match state.load(Ordering::Relaxed) {
            true => reply(200, "application/json", LIST.1),
            false => reply(503, "application/json", "{}"),
        })
        .await;
        let start = async |name: &str, seeds: Vec<Seed>| {
            let mut settings =
                Daemon::settings(&[("ASTROMESH_KEY", &key), ("ASTROMESH_NODE_NAME", name)]);
            settings.api.trust_local = true;
            settings.mesh.as_mut().expect("a mesh").seeds = seeds;
            lab::follow_test_clock(&mut settings);
            Daemon::start(settings).await.expect("it starts")
        };
        let desk = start("desk", Vec::new()).await;
        let mini = start("mini", vec![Seed::Place(desk.url())]).await;
        let places = vec![(server.address.port(), "Ollama")];
        let finding = tokio::spawn(Arc::clone(&desk.app.models).find_servers(places));
        sleep(Duration::from_secs(10)).await;
        is_on.store(false, Ordering::Relaxed);
        sleep(Duration::from_secs(80)).await;

        let status = ask(&desk, HERE, Method::GET, "/v1/system/status", empty()).await;
        assert!(status.contains(r#""problems":[]"#), "{status}");
        for (node, model, is_named) in [
            (&desk, "other", false),
            (&desk, "q", true),
            (&mini, "q", !key.is_empty()),
        ] {
            let answer = chat(node, HERE, model).await;
            assert!(answer.contains("model_not_found"), "{answer}");
            assert_eq!(answer.contains(ADVICE), is_named, "{answer}");
        }
        assert!(!chat(&desk, "10.0.0.9:4711", "q").await.contains(ADVICE));

        is_on.store(true, Ordering::Relaxed);
        sleep(Duration::from_secs(10)).await;
        let answer = chat(&desk, HERE, "q").await;
        assert!(answer.contains("library"), "the server answers: {answer}");
        assert!(
            desk.app
                .models
                .providers_here()
                .stopped_servers()
                .is_empty()
        );
        finding.abort();
        desk.kill().await;
        mini.kill().await;
    }
}
