//! Several clients share the model servers: whose request is next, and who has used how much.

use crate::support::provider_node;
use crate::support::{
    CHAT, QUICK, TestNode, bearer, eventually, get, post, post_with, wait_for_members,
};
use astromesh_core::api::{NodeUsage, UsageList, UsageRow};
use astromesh_core::http::{Answer, Client};
use astromesh_core::identity::client_name::MachineClient;
use astromeshd::Daemon;
use hyper::header::{HeaderMap, HeaderValue};
use hyper::{Method, Request};
use lab::servers::raw::{Mock, Step, answer, chunks};
use lab::servers::scripted::{MockServer, reply_json};
use maia::key::{Key, Keys, Scope};
use maia::tokio::Tls;
use serde_json::{Value, json};
use std::time::Duration;
use tempfile::TempDir;
use tokio::task::JoinSet;

/// An answer of 100 and 20 tokens.
const ANSWER: &str = r#"{"id":"c","choices":[{"index":0,"message":{"role":"assistant","content":"fine"},"finish_reason":"stop"}],"usage":{"prompt_tokens":100,"completion_tokens":20,"total_tokens":120}}"#;

/// The key of a mesh, and tokens for its clients.
struct Tokens(Keys);

impl Tokens {
    fn new() -> Self {
        Self(Key::generate().into())
    }

    fn headers(&self, name: &str, scopes: &[Scope]) -> HeaderMap {
        let token = self.0.sign_token(name, scopes.iter().copied()).unwrap();
        bearer(&token)
    }

    async fn ask(&self, node: &Daemon, client: &str) -> Answer {
        let headers = self.headers(client, &[Scope::Models]);
        post_with(&node.url(), CHAT, &question(client), headers).await
    }

    async fn usage(&self, node: &Daemon) -> UsageList {
        let mut request = Request::new(astromesh_core::http::empty());
        *request.uri_mut() = "/v1/mesh/usage".parse().unwrap();
        *request.headers_mut() = self.headers("eva", &[Scope::Read]);
        let client = Client::new(Duration::from_secs(20));
        let answer = client.send_request(&node.url(), request).await.unwrap();
        answer.json().unwrap()
    }
}

fn question(text: &str) -> String {
    json!({"model": "m", "messages": [{"role": "user", "content": text}]}).to_string()
}

/// The clients with their requests and tokens, in alphabetical order.
fn tokens(usage: &UsageList) -> Vec<(String, u64, u64)> {
    let tokens = |row: UsageRow| {
        let tokens = row.prompt_tokens + row.completion_tokens;
        (row.client, row.requests, tokens)
    };
    let mut rows: Vec<_> = usage.totals().into_iter().map(tokens).collect();
    rows.sort();
    rows
}

#[tokio::test(start_paused = true)]
async fn one_question_is_next_however_many_another_client_has_sent() {
    let (server, tokens) = (Mock::with(&["m"]).await, Tokens::new());
    server.respond_with(vec![Step::Await, answer(200, ANSWER)]);
    let key = tokens.0.expose();
    let node = TestNode::new("solo")
        .provider(&format!(
            "{{name: p, base_url: 'http://{}/v1', parallel: 4}}",
            server.address
        ))
        .key(&key)
        .default_stop_delay()
        .start()
        .await;
    let queued = async || {
        let usage = tokens.usage(&node).await;
        let totals = usage.totals();
        let row = |name: &str| totals.iter().find(|row| row.client == name).cloned();
        ["ana", "bob"].map(|name| row(name).unwrap_or_default())
    };
    let requests = (0..20).map(|_| {
        let (url, headers) = (node.url(), tokens.headers("ana", &[Scope::Models]));
        async move { post_with(&url, CHAT, &question("ana"), headers).await }
    });
    let flood: JoinSet<Answer> = requests.collect();
    eventually("the requests are queued", async || {
        queued().await[0].now() == "4 running, 16 queued"
    })
    .await;
    assert_eq!(server.requests().len(), 4);
    let bob = async {
        eventually("the other request is queued", async || {
            queued().await[1].queued != 0
        })
        .await;
        tokio::time::sleep(Duration::from_millis(2)).await; // the response says how many whole milliseconds
        server.go_on();
        eventually("the next request comes", || server.requests().len() == 5).await;
        let next = String::from_utf8(server.requests()[4].body.clone()).unwrap();
        assert!(next.contains("bob"), "{next}");
        (0..20).for_each(|_| server.go_on());
    };
    let (answered, ()) = tokio::join!(tokens.ask(&node, "bob"), bob);
    assert_eq!(answered.status, 200);
    let waited = answered.headers["x-astromesh-queue-ms"].to_str().unwrap();
    assert!(waited.parse::<u64>().unwrap() > 0);
    let answers = flood.join_all().await;
    assert!(answers.iter().all(|answer| answer.status == 200));
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn the_usage_of_all_clients_is_known_wherever_they_ask() {
    let (server, tokens) = (Mock::with(&["m"]).await, Tokens::new());
    server.respond_with(vec![answer(200, ANSWER)]);
    let member = |name| {
        TestNode::new(name)
            .mesh(QUICK)
            .agent("ana-s", "model: {primary: {provider: p, model: m}}")
            .key(&tokens.0.expose())
    };
    let gateway = member("gateway").services("inference: false").start().await;
    let provider = format!("{{name: p, base_url: 'http://{}/v1'}}", server.address);
    let worker = member("worker")
        .seed(&gateway)
        .services("agents: false")
        .provider(&provider)
        .start()
        .await;
    wait_for_members(&[&gateway, &worker]).await;

    assert_eq!(tokens.ask(&gateway, "ana").await.status, 200);
    assert_eq!(tokens.ask(&worker, "ana").await.status, 200);
    // A client cannot take another name.
    let mut forged = tokens.headers("bob", &[Scope::Models]);
    forged.insert("x-astromesh-client-name", HeaderValue::from_static("ana"));
    forged.insert("x-openwebui-user-name", HeaderValue::from_static("ana"));
    let answered = post_with(&gateway.url(), CHAT, &question("hi"), forged).await;
    assert_eq!(answered.status, 200);
    let mut webui = tokens.headers("webui", &[Scope::Models, Scope::Users]);
    webui.insert(
        "x-openwebui-user-name",
        HeaderValue::from_static("Ana M%C3%BCller"),
    );
    let answered = post_with(&gateway.url(), CHAT, &question("hi"), webui).await;
    assert_eq!(answered.status, 200);
    // An agent asks for its client.
    let run = tokens.headers("ci", &[Scope::Run]);
    let run = post_with(
        &gateway.url(),
        "/v1/agents/ana-s/run",
        r#"{"query":"hi"}"#,
        run,
    )
    .await;
    assert_eq!(run.status, 200, "{}", run.detail());
    let member = Client::with_key(Duration::from_secs(20), Some(Tls::new(&tokens.0)));
    let body = Some(question("hi").into_bytes());
    let answered = member.send(&gateway.url(), Method::POST, CHAT, body).await;
    assert_eq!(answered.unwrap().status, 200);

    let expected = [
        ("ana", 2),
        ("bob", 1),
        ("ci", 1),
        ("machine:gateway", 1),
        ("webui/Ana Müller", 1),
    ];
    let expected = expected.map(|(name, requests)| (name.to_owned(), requests, 120 * requests));
    for node in [&gateway, &worker] {
        assert_eq!(self::tokens(&tokens.usage(node).await), expected);
    }
    let mut page = Request::new(astromesh_core::http::empty());
    *page.headers_mut() = tokens.headers("eva", &[Scope::Read]);
    let page = member.send_request(&gateway.url(), page).await.unwrap();
    let page = String::from_utf8(page.body).unwrap();
    assert!(page.contains("<bdi>webui/Ana Müller</bdi>"), "{page}");
    let private = ["x-astromesh-client-name", "x-openwebui-user-name"];
    for request in server.requests() {
        assert!(
            private
                .iter()
                .all(|name| !request.headers.contains_key(*name))
        );
    }
    gateway.kill().await;
    worker.kill().await;
}

/// Each program calls the node on its own machine, and all of them the same address.
#[tokio::test(start_paused = true)]
async fn each_machine_is_a_client_also_if_two_have_one_name() {
    let server = Mock::with(&["m"]).await;
    server.respond_with(vec![answer(200, ANSWER)]);
    let member = |name, host| {
        TestNode::new(name)
            .mesh(QUICK)
            .host(host)
            .default_stop_delay()
    };
    let provider = format!("{{name: p, base_url: 'http://{}/v1'}}", server.address);
    let worker = member("worker", "127.0.0.1")
        .provider(&provider)
        .start()
        .await;
    let desk = member("desk", "127.0.0.1").seed(&worker).start().await;
    let one = member("pi", "127.0.0.2").seed(&worker).start().await;
    let two = member("pi", "127.0.0.3").seed(&worker).start().await;
    let nodes = [&worker, &desk, &one, &two];
    wait_for_members(&nodes).await;
    let mut tagged = String::new();
    eventually("one of the two has its tag", || {
        let name = |node: &Daemon| {
            let view = node.view().unwrap();
            let me = view.me().unwrap();
            MachineClient::of_member(me).unwrap().name(me.name())
        };
        tagged = name(&one).max(name(&two)).to_string();
        tagged.starts_with("machine:pi@")
    })
    .await;
    for node in nodes {
        assert_eq!(post(node, CHAT, &question("hi")).await.status, 200);
    }
    let list: UsageList = get(&desk, "/v1/mesh/usage").await.json().unwrap();
    let expected = ["machine:desk", "machine:pi", &tagged, "machine:worker"];
    let expected = expected.map(|name| (name.to_owned(), 1, 120));
    assert_eq!(tokens(&list), expected);
    for node in [worker, desk, one, two] {
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn streams_are_counted_and_look_as_the_client_asked() {
    let usage = json!({"prompt_tokens": 100, "completion_tokens": 20});
    let server = Mock::with(&["m"]).await;
    server.respond_with(chunks(&[
        json!({"choices": [{"index": 0, "delta": {"content": "fine"}}], "usage": null}),
        json!({"choices": [], "usage": usage}),
    ]));
    let provider = format!("{{name: p, base_url: 'http://{}/v1'}}", server.address);
    let node = provider_node::node(&[provider], &[]).await;
    let options = r#","stream_options":{"include_usage":true}"#;
    for (more, events) in [("", 2), (options, 3)] {
        let body = format!(r#"{{"model":"m","stream":true,"messages":[]{more}}}"#);
        let answered = post(&node, CHAT, &body).await;
        let text = String::from_utf8(answered.body).unwrap();
        assert_eq!(text.matches("data: ").count(), events, "{text}");
        assert!(text.ends_with("data: [DONE]\n\n"), "{text}");
    }
    let list: UsageList = get(&node, "/v1/mesh/usage").await.json().unwrap();
    assert_eq!(tokens(&list), [("machine:solo".to_owned(), 2, 240)]);
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_server_that_does_not_know_the_option_gets_it_once() {
    let server = MockServer::new(|request, _| match request.json()["stream_options"] {
        Value::Null => reply_json(200, &json!({"choices": []})),
        _ => reply_json(422, &json!({"detail": "Extra inputs are not permitted"})),
    })
    .await;
    let provider = format!(
        "{{name: p, base_url: '{}', models: [m]}}",
        server.url("/v1")
    );
    let node = provider_node::node(&[provider], &[]).await;
    let options = r#","stream_options":{"include_usage":true}"#;
    for more in ["", "", options] {
        let body = format!(r#"{{"model":"m","stream":true,"messages":[]{more}}}"#);
        assert_eq!(post(&node, CHAT, &body).await.status, 200);
    }
    let requests = server.requests();
    let with_options = requests
        .iter()
        .map(|it| it.json()["stream_options"].is_object());
    assert_eq!(
        with_options.collect::<Vec<_>>(),
        [true, false, false, false]
    );
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn usage_outlives_a_restart_and_says_what_is_missing() {
    // Releases know no usage, or only that of 31 days.
    let old = MockServer::new(|request, _| {
        let status = if request.path.contains("days=32") {
            400
        } else {
            404
        };
        reply_json(status, &json!({"detail": "nothing"}))
    })
    .await;
    let (server, folder) = (Mock::with(&["m"]).await, TempDir::new().unwrap());
    server.respond_with(vec![answer(200, ANSWER)]);
    let file = folder.path().join("usage.json");
    for starts in 1..=2 {
        let node = TestNode::new("solo")
            .spec(&format!("usage_file: '{}'", file.display()))
            .provider(&format!(
                "{{name: p, base_url: 'http://{}/v1'}}",
                server.address
            ))
            .spec(&format!(
                "peers: [{{name: old, url: '{}', services: [inference]}}]",
                old.url("")
            ))
            .default_stop_delay()
            .start()
            .await;
        assert_eq!(post(&node, CHAT, &question("hi")).await.status, 200);
        for days in [31, 32] {
            let path = format!("/v1/mesh/usage?days={days}");
            let list: UsageList = get(&node, &path).await.json().unwrap();
            assert_eq!(
                tokens(&list),
                [("machine:solo".to_owned(), starts, 120 * starts)]
            );
            let gaps: Vec<_> = list.gaps().collect();
            assert_eq!(
                gaps,
                ["old does not know this request: its requests are missing"]
            );
        }
        assert_eq!(get(&node, "/v1/mesh/usage?days=401").await.status, 400);
        node.stop().await;
    }
    let saved: NodeUsage = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    assert_eq!(saved.rows[0].requests, 2);
}

/// A machine that is off has counted requests that nobody else knows.
#[tokio::test(start_paused = true)]
async fn a_node_that_has_left_is_missing_from_the_usage_also_after_a_restart() {
    let (server, folder) = (Mock::with(&["m"]).await, TempDir::new().unwrap());
    server.respond_with(vec![answer(200, ANSWER)]);
    let member = |name: &str| {
        let file = folder.path().join(format!("{name}.json"));
        TestNode::new(name)
            .mesh(QUICK)
            .spec(&format!("usage_file: '{}'", file.display()))
            .default_stop_delay()
    };
    let provider = format!("{{name: p, base_url: 'http://{}/v1'}}", server.address);
    let gaps = async |node: &Daemon, days: u32| -> Vec<String> {
        let path = format!("/v1/mesh/usage?days={days}");
        let list: UsageList = get(node, &path).await.json().unwrap();
        list.gaps().collect()
    };
    let desk = member("desk").start().await;
    let worker = member("worker")
        .seed(&desk)
        .provider(&provider)
        .start()
        .await;
    let laptop = member("laptop").seed(&desk).start().await;
    wait_for_members(&[&desk, &worker, &laptop]).await;
    // The gateway knows the models of the others by then.
    assert_eq!(post(&desk, CHAT, &question("hi")).await.status, 200);
    assert_eq!(gaps(&desk, 7).await, [""; 0]);
    worker.stop().await;
    laptop.stop().await;
    let gone = || desk.view().unwrap().members.len() == 1;
    eventually("the others have left", gone).await;
    let missing = ["worker is not in the mesh: its requests are missing"];
    assert_eq!(gaps(&desk, 7).await, missing, "laptop served no models");
    desk.stop().await;
    let desk = member("desk").start().await;
    assert_eq!(gaps(&desk, 7).await, missing);
    desk.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_keeps_its_usage_in_its_folder_and_shares_it_with_no_namesake() {
    use astromesh_core::config::settings::{Environment, Flags, Settings};
    let folder = TempDir::new().unwrap();
    let start = async |environment: &Environment| {
        let mut settings = Settings::load(&Flags::default(), environment).unwrap();
        crate::support::adapt_to_test(&mut settings, "one", "");
        Daemon::start(settings).await.unwrap()
    };
    let requests = async |node: &Daemon| -> u64 {
        let list: UsageList = get(node, "/v1/mesh/usage?days=2").await.json().unwrap();
        list.nodes[0].rows.iter().map(|row| row.requests).sum()
    };
    let container = Environment::empty()
        .with("ASTROMESH_ROLE", "full")
        .with_own_file(folder.path().join("runtime.yaml"));
    let node = start(&container).await;
    let chat = r#"{"model": "echo", "messages": [{"role": "user", "content": "hi"}]}"#;
    assert_eq!(post(&node, CHAT, chat).await.status, 200);
    node.stop().await;

    let (node, namesake) = (start(&container).await, start(&container).await);
    assert_eq!((requests(&node).await, requests(&namesake).await), (1, 0));
    node.stop().await;
    namesake.stop().await;

    let service = container.with("STATE_DIRECTORY", folder.path().to_str().unwrap());
    assert_eq!(requests(&start(&service).await).await, 1);
}
