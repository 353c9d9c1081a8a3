//! Ollama servers that load one model with different context windows.

use super::tls::authority;
use crate::program;
use crate::support::{
    CHAT, Reports, STEADY, TestNode, client, eventually, header_map, post, post_with, settle,
};
use astromeshd::Daemon;
use futures_util::future::join_all;
use hyper::Method;
use lab::servers::raw::{Mock, answer};
use lab::servers::scripted::{MockServer, reply, reply_json, text_response};
use lab::{DaemonProcess, free_port, sample, spec};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};

const SMALL: u64 = 4_096;
const LARGE: u64 = 32_768;

/// Longer than a node keeps what an idle Ollama has said of its memory.
const REFRESH: Duration = Duration::from_secs(30);

/// A stand-in for Ollama with the model `m`. It answers with its name, and never to a prompt with the word `hang`.
struct Ollama {
    name: &'static str,
    server: MockServer,
    /// The window of the model in memory; 0 if it is not there.
    loaded: Arc<AtomicU64>,
    fails: Arc<AtomicBool>,
    /// The window that its owner has set.
    window: Arc<AtomicU64>,
}

impl Ollama {
    async fn start(name: &'static str, window: u64) -> Self {
        let loaded = Arc::new(AtomicU64::new(window));
        let fails = Arc::new(AtomicBool::new(false));
        let (memory, is_failing) = (Arc::clone(&loaded), Arc::clone(&fails));
        let window = Arc::new(AtomicU64::new(window));
        let default_window = Arc::clone(&window);
        let server = MockServer::with_list(move |request, _| {
            let size = memory.load(Ordering::Relaxed);
            let model = json!({"name": "m:latest", "context_length": size});
            let answer = match request.path.as_str() {
                "/v1/models" => json!({"data": [{"id": "m:latest", "owned_by": "library"}]}),
                "/api/tags" => json!({"models": [{"name": "m:latest"}]}),
                "/api/ps" => json!({"models": Vec::from_iter((size > 0).then_some(model))}),
                _ if request.method == Method::GET => return reply(404, "text/plain", ""),
                _ if is_failing.load(Ordering::Relaxed) => return reply(503, "text/plain", "busy"),
                _ if request.body.contains("hang") => return None,
                path => {
                    let own_window = request.json()["options"]["num_ctx"].as_f64();
                    let own_window = own_window.map(|window| window.max(4.0) as u64);
                    let window = default_window.load(Ordering::Relaxed);
                    memory.store(own_window.unwrap_or(window), Ordering::Relaxed);
                    if path == CHAT {
                        return text_response(name);
                    }
                    json!({"message": {"role": "assistant", "content": name}, "done": true})
                }
            };
            reply_json(200, &answer)
        });
        Self {
            name,
            server: server.await,
            loaded,
            fails,
            window,
        }
    }

    fn provider(&self) -> String {
        let (name, url) = (self.name, self.server.url(""));
        format!("{{name: {name}, type: ollama, base_url: '{url}', parallel: 1}}")
    }
}

/// Who chooses between the servers.
#[derive(Clone, Copy, Debug)]
enum Layout {
    /// A gateway, before a node for each server.
    Gateway,
    /// The node of the first server, beside a node for each other one.
    OwnServer,
    /// One node with all servers.
    OneNode,
    /// The same behind a gateway.
    GatewayAndOneNode,
}

const LAYOUTS: [Layout; 4] = [
    Layout::Gateway,
    Layout::OwnServer,
    Layout::OneNode,
    Layout::GatewayAndOneNode,
];

/// A mesh in which each server has answered a short chat. Clients call the first node.
async fn mesh(layout: Layout, servers: &[&Ollama]) -> Vec<Daemon> {
    let nodes = unused_mesh(layout, servers).await;
    use_all(&nodes[0], servers.len()).await;
    nodes
}

/// Sends short chats, so that the nodes know the window of each server. `servers` is their number.
async fn use_all(node: &Daemon, servers: usize) {
    assert_eq!(answering(node, CHAT, &chat(1)).await.len(), servers);
    sleep(REFRESH).await;
}

async fn unused_mesh(layout: Layout, servers: &[&Ollama]) -> Vec<Daemon> {
    let providers: Vec<_> = servers.iter().map(|it| it.provider()).collect();
    let mut groups: Vec<&[String]> = match layout {
        Layout::Gateway | Layout::OwnServer => providers.chunks(1).collect(),
        Layout::OneNode | Layout::GatewayAndOneNode => vec![&providers],
    };
    if matches!(layout, Layout::Gateway | Layout::GatewayAndOneNode) {
        groups.insert(0, &[]);
    }
    let mut nodes: Vec<Daemon> = Vec::new();
    for group in groups {
        let mut node = TestNode::new(&format!("node-{}", nodes.len()))
            .mesh(STEADY)
            .seeds(&Vec::from_iter(nodes.first()));
        node = match group {
            [] => node.services("agents: false, inference: false"),
            _ => node.providers(group),
        };
        nodes.push(node.start().await);
    }
    settle(&nodes.iter().collect::<Vec<_>>()).await;
    nodes[0].get_json("/v1/models").await;
    sleep(REFRESH).await;
    nodes
}

/// A chat with about so many tokens of text.
fn chat(tokens: usize) -> Value {
    json!({"model": "m", "messages": [{"role": "user", "content": "the ".repeat(tokens)}]})
}

/// Sends a short chat to this server.
async fn ask(node: &Daemon, server: &Ollama) {
    let headers = header_map(&[("x-astromesh-provider", server.name)]);
    let answer = post_with(&node.url(), CHAT, &chat(1).to_string(), headers).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());
}

/// The servers that answer when twelve people send such a request at once.
async fn answering(node: &Daemon, path: &str, request: &Value) -> Vec<String> {
    let ask = async |person: usize| {
        let mut request = request.clone();
        let first = json!({"role": "user", "content": format!("I am person {person}.")});
        request["messages"].as_array_mut().unwrap().insert(0, first);
        request["stream"] = false.into();
        let answer = post(node, path, &request.to_string()).await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
        let answer: Value = answer.json().unwrap();
        let message = answer.get("message");
        let message = message.unwrap_or(&answer["choices"][0]["message"]);
        message["content"].as_str().unwrap().to_owned()
    };
    let names = BTreeSet::from_iter(join_all((0..12).map(ask)).await);
    Vec::from_iter(names)
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn only_the_text_of_a_chat_takes_it_to_the_larger_window() {
    let with = |mut request: Value, field: &str, value: Value| {
        request[field] = value;
        request
    };
    let picture = json!({"type": "image_url", "image_url": {"url": "A".repeat(4_000)}});
    let pictures = json!([{"role": "user", "content": vec![picture; 6]}]);
    let tools = json!([{"type": "function", "function": {"description": "the ".repeat(5_000)}}]);
    let own_window = json!({"num_ctx": 16_384});
    let (large, both) = (&["large"][..], &["large", "small"][..]);
    let cases = [
        ("short", CHAT, chat(500), both),
        ("fills most of the window", CHAT, chat(3_500), both),
        ("long", CHAT, chat(5_000), large),
        ("too long for both", CHAT, chat(33_000), both),
        ("Ollama's API", "/api/chat", chat(5_000), large),
        ("tools", CHAT, with(chat(1), "tools", tools), large),
        ("pictures", CHAT, with(chat(1), "messages", pictures), both),
        (
            "max_tokens",
            CHAT,
            with(chat(500), "max_tokens", 30_000.into()),
            both,
        ),
        (
            "num_ctx",
            "/api/chat",
            with(chat(5_000), "options", own_window),
            both,
        ),
    ];
    for layout in LAYOUTS {
        let small = Ollama::start("small", SMALL).await;
        let large = Ollama::start("large", LARGE).await;
        let nodes = mesh(layout, &[&small, &large]).await;
        for (name, path, request, expected) in &cases {
            if request.get("options").is_some() {
                // Otherwise the server that has loaded the model with this window first gets all requests.
                for server in [&small, &large] {
                    server.loaded.store(16_384, Ordering::Relaxed);
                }
                sleep(REFRESH).await;
            }
            let servers = answering(&nodes[0], path, request).await;
            assert_eq!(servers, *expected, "{name}, {layout:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn servers_with_equal_windows_share_long_chats() {
    for layout in LAYOUTS {
        let one = Ollama::start("one", SMALL).await;
        let two = Ollama::start("two", SMALL).await;
        let nodes = mesh(layout, &[&one, &two]).await;
        let servers = answering(&nodes[0], CHAT, &chat(5_000)).await;
        assert_eq!(servers, ["one", "two"], "{layout:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_window_stays_known_when_its_model_is_unloaded_or_has_another_window() {
    for layout in LAYOUTS {
        let small = Ollama::start("small", SMALL).await;
        let large = Ollama::start("large", LARGE).await;
        let nodes = mesh(layout, &[&small, &large]).await;
        for server in [&large, &small] {
            server.loaded.store(0, Ordering::Relaxed);
            sleep(3 * REFRESH).await;
            let servers = answering(&nodes[0], CHAT, &chat(5_000)).await;
            assert_eq!(servers, ["large"], "{layout:?}");
        }

        // Only the small server takes this request, and loads the model with the largest window of all.
        let mut request = chat(1);
        request["options"] = json!({"num_ctx": 2 * LARGE});
        let headers = [(
            "x-astromesh-provider".parse().unwrap(),
            "small".parse().unwrap(),
        )];
        let (url, headers) = (nodes[0].url(), headers.into_iter().collect());
        request["stream"] = false.into();
        post_with(&url, "/api/chat", &request.to_string(), headers).await;
        assert_eq!(small.loaded.load(Ordering::Relaxed), 2 * LARGE);
        sleep(REFRESH).await;
        let servers = answering(&nodes[0], CHAT, &chat(5_000)).await;
        assert_eq!(servers, ["large"], "{layout:?}");
    }
}

/// Serves one connection at a time, and one request on each, as Python's `HTTPServer` does.
async fn serial_proxy(listener: TcpListener, server: SocketAddr) {
    while let Ok((client, _)) = listener.accept().await {
        let (mut client, mut line) = (BufReader::new(client), String::new());
        if client.read_line(&mut line).await.unwrap_or(0) == 0 {
            continue;
        }
        let mut server = TcpStream::connect(server).await.unwrap();
        server.set_nodelay(true).unwrap();
        line += "Connection: close\r\n";
        server.write_all(line.as_bytes()).await.unwrap();
        drop(copy_bidirectional(&mut client, &mut server).await);
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_node_does_not_occupy_a_proxy_that_serves_one_connection_at_a_time() {
    let ollama = Ollama::start("small", SMALL).await;
    let listener = lab::listen_at(lab::free_address());
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(serial_proxy(listener, ollama.server.address));
    let provider = format!("{{name: small, type: ollama, base_url: '{url}'}}");
    let large = Ollama::start("large", LARGE).await;
    let node = TestNode::new("node").providers(&[provider, large.provider()]);
    let node = node.start().await;
    ask(&node, &ollama).await;
    sleep(REFRESH).await;
    let servers = node.get_json("/v1/mesh/servers").await;
    let server = &servers["nodes"][0]["models"][0];
    assert_eq!(server["default_windows"], json!({"m:latest": SMALL}));
    ollama.loaded.store(0, Ordering::Relaxed);
    sleep(REFRESH).await;

    let url = url.parse().unwrap();
    for _ in 0..10 {
        let (program, asked) = (client(), Instant::now());
        let answer = program.send(&url, Method::GET, "/api/tags", None).await;
        assert_eq!(answer.unwrap().status, 200);
        let waited = asked.elapsed();
        assert!(waited < Duration::from_millis(100), "{waited:?}");
        sleep(Duration::from_millis(330)).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_long_chat_fails_with_the_large_window_and_moves_only_when_its_machine_is_off() {
    for layout in LAYOUTS {
        let small = Ollama::start("small", SMALL).await;
        let large = Ollama::start("large", LARGE).await;
        let mut nodes = mesh(layout, &[&small, &large]).await;
        large.fails.store(true, Ordering::Relaxed);
        let machine = nodes.last().unwrap().name().to_owned();
        for _ in 0..3 {
            let answer = post(&nodes[0], CHAT, &chat(5_000).to_string()).await;
            let body = String::from_utf8_lossy(&answer.body);
            assert_eq!(answer.status, 503, "{layout:?}: {body}");
            assert!(
                body.contains(&format!("{machine}/large")),
                "{layout:?}: {body}"
            );
            sleep(Duration::from_secs(2)).await;
        }
        for tokens in [500, 33_000] {
            let servers = answering(&nodes[0], CHAT, &chat(tokens)).await;
            assert_eq!(servers, ["small"], "{tokens}, {layout:?}");
        }
        if matches!(layout, Layout::Gateway | Layout::OwnServer) {
            nodes.pop().unwrap().stop().await;
            sleep(REFRESH).await;
            let servers = answering(&nodes[0], CHAT, &chat(5_000)).await;
            assert_eq!(servers, ["small"], "{layout:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_large_window_keeps_its_place_when_clients_leave_it_without_an_answer() {
    for layout in LAYOUTS {
        let small = Ollama::start("small", SMALL).await;
        let large = Ollama::start("large", LARGE).await;
        let nodes = mesh(layout, &[&small, &large]).await;
        for person in 0..3 {
            let word = format!("hang {person}");
            let endless = chat(5_000).to_string().replacen("the", &word, 1);
            let answer = timeout(Duration::from_secs(15), post(&nodes[0], CHAT, &endless));
            assert!(answer.await.is_err());
            sleep(Duration::from_secs(1)).await;
        }
        let servers = answering(&nodes[0], CHAT, &chat(5_000)).await;
        assert_eq!(servers, ["large"], "{layout:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_large_window_keeps_its_place_if_clients_leave_another_server_of_its_node() {
    let large = Ollama::start("large", LARGE).await;
    let beside = Ollama::start("beside", SMALL).await;
    let small = Ollama::start("small", SMALL).await;
    let nodes = mesh(Layout::OneNode, &[&large, &beside]).await;
    let other = TestNode::new("other").mesh(STEADY).seed(&nodes[0]);
    let _other = other.provider(&small.provider()).start().await;
    nodes[0].get_json("/v1/models").await;
    sleep(REFRESH).await;
    use_all(&nodes[0], 3).await;
    let url = nodes[0].url();
    for word in ["hang ana", "hang bob"] {
        let endless = chat(1).to_string().replacen("the", word, 1);
        let headers = header_map(&[("x-astromesh-provider", "beside")]);
        let answer = post_with(&url, CHAT, &endless, headers);
        assert!(timeout(Duration::from_secs(2), answer).await.is_err());
        sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(answering(&nodes[0], CHAT, &chat(5_000)).await, ["large"]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_small_window_of_another_program_keeps_no_long_chat_from_a_server() {
    for layout in LAYOUTS {
        // The other program calls Ollama itself: before the nodes start, or so long after a chat.
        for delay in [None, Some(20), Some(400), Some(2_000), Some(10_000)] {
            let small = Ollama::start("small", SMALL).await;
            let large = Ollama::start("large", LARGE).await;
            if delay.is_none() {
                large.loaded.store(SMALL / 2, Ordering::Relaxed);
            }
            let nodes = unused_mesh(layout, &[&small, &large]).await;
            ask(&nodes[0], &small).await;
            if let Some(milliseconds) = delay {
                ask(&nodes[0], &large).await;
                sleep(Duration::from_millis(milliseconds)).await;
                large.loaded.store(SMALL / 2, Ordering::Relaxed);
            }
            sleep(REFRESH).await;
            let first = answering(&nodes[0], CHAT, &chat(5_000)).await;
            assert_eq!(first[0], "large", "{delay:?}, {layout:?}");
            sleep(REFRESH).await;
            let later = answering(&nodes[0], CHAT, &chat(5_000)).await;
            assert_eq!(later, ["large"], "{delay:?}, {layout:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_window_of_a_request_is_not_taken_for_that_of_its_server() {
    // Home Assistant writes a decimal point.
    for window in [json!(2_048), json!(2_048.0), json!(-1)] {
        let small = Ollama::start("small", SMALL).await;
        let large = Ollama::start("large", LARGE).await;
        let nodes = mesh(Layout::OneNode, &[&small, &large]).await;
        let mut request = chat(1);
        request["options"] = json!({"num_ctx": window});
        request["stream"] = false.into();
        let headers = header_map(&[("x-astromesh-provider", "large")]);
        let answer = post_with(&nodes[0].url(), "/api/chat", &request.to_string(), headers).await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
        sleep(REFRESH).await;
        let servers = answering(&nodes[0], CHAT, &chat(5_000)).await;
        assert_eq!(servers, ["large"], "{window}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_of_home_assistant_keeps_no_chat_from_its_server() {
    let one = Ollama::start("one", SMALL).await;
    let two = Ollama::start("two", SMALL).await;
    let nodes = mesh(Layout::OneNode, &[&one, &two]).await;
    one.loaded.store(0, Ordering::Relaxed);
    sleep(REFRESH).await;
    let mut request = chat(1);
    request["options"] = json!({"num_ctx": 4_096.0});
    request["stream"] = false.into();
    let headers = header_map(&[("x-astromesh-provider", "one")]);
    let answer = post_with(&nodes[0].url(), "/api/chat", &request.to_string(), headers).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());
    sleep(REFRESH).await;
    let (_, waited) = answer_beside_an_endless_chat(&nodes[0], Layout::OneNode).await;
    assert_eq!(waited, 0);
}

#[tokio::test(start_paused = true)]
async fn a_raised_window_counts_after_a_request_with_its_own() {
    for is_seen_unloaded in [false, true] {
        let raised = Ollama::start("raised", SMALL).await;
        let large = Ollama::start("large", LARGE).await;
        let nodes = mesh(Layout::OneNode, &[&raised, &large]).await;
        let mut request = chat(1);
        request["options"] = json!({"num_ctx": 2_048.0});
        request["stream"] = false.into();
        let headers = header_map(&[("x-astromesh-provider", "raised")]);
        let answer = post_with(&nodes[0].url(), "/api/chat", &request.to_string(), headers).await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
        if is_seen_unloaded {
            raised.loaded.store(0, Ordering::Relaxed);
        }
        sleep(Duration::from_secs(10)).await;
        // The owner runs the model directly.
        raised.window.store(LARGE, Ordering::Relaxed);
        raised.loaded.store(LARGE, Ordering::Relaxed);
        sleep(REFRESH).await;
        let servers = answering(&nodes[0], CHAT, &chat(5_000)).await;
        assert_eq!(servers, ["large", "raised"], "{is_seen_unloaded}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_last_window_of_a_model_counts() {
    let one = Ollama::start("one", SMALL).await;
    let two = Ollama::start("two", SMALL).await;
    one.loaded.store(LARGE, Ordering::Relaxed);
    let nodes = unused_mesh(Layout::OneNode, &[&one, &two]).await;
    ask(&nodes[0], &two).await;
    one.loaded.store(SMALL, Ordering::Relaxed);
    sleep(REFRESH).await;
    let (_, waited) = answer_beside_an_endless_chat(&nodes[0], Layout::OneNode).await;
    assert_eq!(waited, 0);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_server_that_has_answered_no_chat_yet_gets_the_long_ones_for_its_window() {
    for layout in LAYOUTS {
        let small = Ollama::start("small", SMALL).await;
        let large = Ollama::start("large", LARGE).await;
        let nodes = unused_mesh(layout, &[&small, &large]).await;
        ask(&nodes[0], &small).await;
        sleep(REFRESH).await;
        let servers = answering(&nodes[0], CHAT, &chat(5_000)).await;
        assert_eq!(servers, ["large"], "{layout:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_window_that_the_owner_has_raised_counts_once_the_model_has_run() {
    for layout in LAYOUTS {
        let raised = Ollama::start("raised", SMALL).await;
        let large = Ollama::start("large", LARGE).await;
        let nodes = mesh(layout, &[&raised, &large]).await;
        raised.window.store(LARGE, Ordering::Relaxed);
        raised.loaded.store(LARGE, Ordering::Relaxed);
        sleep(2 * REFRESH).await;
        let servers = answering(&nodes[0], CHAT, &chat(5_000)).await;
        assert_eq!(servers, ["large", "raised"], "{layout:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_chat_shows_that_a_window_has_become_smaller() {
    for layout in LAYOUTS {
        let small = Ollama::start("small", SMALL).await;
        let large = Ollama::start("large", LARGE).await;
        let nodes = mesh(layout, &[&small, &large]).await;
        large.window.store(SMALL / 2, Ordering::Relaxed);
        answering(&nodes[0], CHAT, &chat(5_000)).await;
        sleep(REFRESH).await;
        let servers = answering(&nodes[0], CHAT, &chat(3_000)).await;
        assert_eq!(servers, ["small"], "{layout:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_chat_waits_for_the_window_that_holds_it() {
    const BUSY: Duration = Duration::from_secs(50);
    for layout in sample(LAYOUTS, 2) {
        let small = Ollama::start("small", SMALL).await;
        let large = Ollama::start("large", LARGE).await;
        let nodes = mesh(layout, &[&small, &large]).await;
        let endless = chat(5_000).to_string().replacen("the", "hang", 1);
        let later = async {
            sleep(Duration::from_secs(1)).await;
            answering(&nodes[0], CHAT, &chat(5_000)).await
        };
        let (first, servers) = tokio::join!(timeout(BUSY, post(&nodes[0], CHAT, &endless)), later);
        assert!(first.is_err());
        assert_eq!(servers, ["large"], "{layout:?}");
    }
}

/// The server that answers a long chat and the seconds until then, while another long chat holds the slot that the node prefers.
async fn answer_beside_an_endless_chat(node: &Daemon, layout: Layout) -> (String, u64) {
    let endless = chat(5_000).to_string().replacen("the", "hang", 1);
    let later = async {
        sleep(Duration::from_secs(1)).await;
        let start = Instant::now();
        let answer = post(node, CHAT, &chat(5_000).to_string()).await;
        (answer, start.elapsed())
    };
    let (answer, waited) = tokio::select! {
        _ = post(node, CHAT, &endless) => panic!("the slot has become free, {layout:?}"),
        later = later => later,
    };
    let answer: Value = answer.json().unwrap();
    let name = answer["choices"][0]["message"]["content"].as_str();
    (
        name.unwrap_or_else(|| panic!("{answer}, {layout:?}"))
            .to_owned(),
        waited.as_secs(),
    )
}

#[tokio::test]
async fn a_small_window_gets_no_long_chat_beside_an_https_server() {
    for is_fallback in [true, false] {
        let small = Ollama::start("small", SMALL).await;
        let large = Ollama::start("large", LARGE).await;
        let gateway = TestNode::new("gateway").mesh(STEADY);
        let gateway = gateway
            .services("agents: false, inference: false")
            .start()
            .await;
        let mut nodes = Vec::new();
        for server in [&small, &large] {
            let node = TestNode::new(server.name).mesh(STEADY).seed(&gateway);
            nodes.push(node.provider(&server.provider()).start().await);
        }

        let (trusted, acceptor) = authority();
        let paid = Mock::with_tls(&["m"], acceptor).await;
        let completion = r#"{"choices":[{"message":{"content":"paid"},"finish_reason":"stop"}]}"#;
        paid.respond_with(vec![answer(200, completion)]);
        let paid_url = format!("https://localhost:{}/v1", paid.address.port());
        let mut providers = vec![format!(
            "{{name: paid, base_url: '{paid_url}', models: [m]}}"
        )];
        if is_fallback {
            let url = small.server.url("/v1");
            providers.insert(
                0,
                format!("{{name: own, base_url: '{url}', models: [other]}}"),
            );
        }
        // Only a process can be told which certificates to trust.
        let mut command = program();
        command.env("SSL_CERT_FILE", trusted.path());
        let port = free_port(&["127.0.0.1"]);
        let api = format!("host: 127.0.0.1, port: {port}");
        let spec = spec("paid", &api, "", STEADY, &[&gateway.url()]);
        let spec = format!("{spec}  providers: [{}]\n", providers.join(", "));
        let url = format!("http://127.0.0.1:{port}");
        let _paid_node = DaemonProcess::start(command, "paid", &url, &spec).await;
        ask(&nodes[0], &small).await;
        ask(&nodes[1], &large).await;
        eventually("the gateway knows all servers", async || {
            let servers = gateway.get_json("/v1/mesh/servers").await.to_string();
            servers.matches("default_windows").count() == 2 && servers.contains(&paid_url)
        })
        .await;

        let servers = answering(&gateway, CHAT, &chat(5_000)).await;
        if is_fallback {
            assert_eq!(servers, ["large"]);
            large.fails.store(true, Ordering::Relaxed);
            assert_eq!(answering(&gateway, CHAT, &chat(5_000)).await, ["paid"]);
        } else {
            assert_eq!(servers, ["large", "paid"]);
        }
    }
}
