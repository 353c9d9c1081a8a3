//! A model server whose engine hangs while it passes its health checks is found, and a server that is silent for a harmless reason is not.

use crate::mock::{node, settings};
use crate::support::mock_server::{MockServer, ReceivedRequest, reply_json};
use crate::support::{STEADY, eventually, get, open, post, settle, steady_member};
use astromesh_core::api::SystemStatus;
use astromesh_core::http::{Body, BoxError};
use astromesh_core::mesh_summary::problems;
use astromeshd::Daemon;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Bytes, Frame};
use hyper::{Method, Response};
use lab::{throughout, within};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep};

const CHAT: &str = "/v1/chat/completions";
const SECOND: Duration = Duration::from_secs(1);
const TOKEN_GAP: Duration = Duration::from_millis(100);

/// How long a server is silent for a harmless reason. A stall is found in a quarter of that.
const SILENCE: Duration = Duration::from_secs(60);

/// A model server with slots, whose HTTP front always answers. The first word of a prompt says what its engine does:
///
/// - `write` sends 100 tokens.
/// - `buffer` is silent after 20 of them, while the engine works for the others.
/// - `read` and `load` block the engine before the first token.
/// - `flood` sends more than the buffers of a connection hold, and blocks the engine while its client does not read.
struct Server {
    http: MockServer,
    engine: Arc<Engine>,
}

struct Engine {
    /// How many things keep it from working.
    obstacles: watch::Sender<u32>,
    slots: Semaphore,
}

impl Engine {
    fn block(&self) {
        self.obstacles.send_modify(|count| *count += 1);
    }

    fn unblock(&self) {
        self.obstacles.send_modify(|count| *count -= 1);
    }

    async fn next_token(&self) {
        sleep(TOKEN_GAP).await;
        drop(self.obstacles.subscribe().wait_for(|it| *it == 0).await);
    }

    /// Runs a request, and sends the parts of its answer.
    async fn run(&self, request: Value, parts: tokio::sync::mpsc::Sender<String>) -> Option<()> {
        let _slot = self.slots.acquire().await.unwrap();
        let prompt = request["messages"][0]["content"].as_str().unwrap();
        let is = |word| prompt.starts_with(word);
        if is("read") || is("load") {
            self.block();
            sleep(SILENCE).await;
            self.unblock();
        }
        if request["stream"] != true {
            self.next_token().await;
            return parts.send("{}".to_owned()).await.ok();
        }
        let event = |content: &str, reason: Option<&str>| {
            let choice =
                json!({"index": 0, "delta": {"content": content}, "finish_reason": reason});
            format!("data: {}\n\n", json!({"id": "c", "choices": [choice]}))
        };
        // The text that another server has begun is the second message.
        let before = request["messages"][1]["content"].as_str();
        for token in before.map_or(0, |text| text.split_whitespace().count())..100 {
            self.next_token().await;
            if token == 20 && is("buffer") {
                sleep(SILENCE).await;
            } else if token == 20 && is("flood") {
                self.block();
                for _ in 0..256 {
                    let padding = json!({"id": "c", "choices": [], "padding": "x".repeat(100_000)});
                    parts.send(format!("data: {padding}\n\n")).await.ok()?;
                }
                self.unblock();
            }
            parts.send(event(&format!("{token} "), None)).await.ok()?;
        }
        let end = event("", Some("stop")) + "data: [DONE]\n\n";
        parts.send(end).await.ok()
    }

    fn respond(self: &Arc<Self>, request: &ReceivedRequest) -> Option<Response<Body>> {
        if request.method == Method::GET {
            return reply_json(200, &json!({"data": [{"id": "m"}, {"id": "other"}]}));
        }
        let (engine, request) = (Arc::clone(self), request.json());
        let kind = if request["stream"] == true {
            "text/event-stream"
        } else {
            "application/json"
        };
        let (sender, mut parts) = tokio::sync::mpsc::channel(1);
        tokio::spawn(async move {
            tokio::select! {
                _ = engine.run(request, sender.clone()) => {}
                () = sender.closed() => {}
            }
        });
        let parts = stream::poll_fn(move |context| parts.poll_recv(context));
        let frames = parts.map(|part| Ok::<_, BoxError>(Frame::data(Bytes::from(part))));
        let response = Response::builder().header("content-type", kind);
        response.body(Body::new(StreamBody::new(frames))).ok()
    }
}

impl Server {
    async fn start(slots: usize) -> Self {
        let engine = Arc::new(Engine {
            obstacles: watch::Sender::new(0),
            slots: Semaphore::new(slots),
        });
        let serving = Arc::clone(&engine);
        let http = MockServer::with_list(move |request, _| serving.respond(request)).await;
        Self { http, engine }
    }

    /// The provider in YAML, with `more` settings.
    fn provider(&self, more: &str) -> String {
        let url = self.http.url("/v1");
        format!("{{name: p, base_url: '{url}', continues: true, {more}}}")
    }

    fn count(&self, is_counted: impl Fn(&Value) -> bool) -> usize {
        let requests = self.http.requests().into_iter();
        let posts = requests.filter(|request| request.method == Method::POST);
        posts.filter(|request| is_counted(&request.json())).count()
    }

    fn probes(&self) -> usize {
        self.count(|request| request["max_tokens"] == 1)
    }

    fn streams(&self) -> usize {
        self.count(|request| request["stream"] == true)
    }
}

fn chat(model: &str, prompt: &str) -> String {
    let messages = json!([{"role": "user", "content": prompt}]);
    json!({"model": model, "stream": true, "messages": messages}).to_string()
}

/// Whether a stream has each of the 100 tokens once.
async fn is_whole(response: Response<Body>) -> bool {
    let Ok(body) = response.into_body().collect().await else {
        return false;
    };
    let body = String::from_utf8(body.to_bytes().to_vec()).unwrap();
    let events = body.lines().filter_map(|line| line.strip_prefix("data: "));
    let events = events.filter_map(|event| serde_json::from_str::<Value>(event).ok());
    let content = |event: Value| Some(event["choices"][0]["delta"]["content"].as_str()?.to_owned());
    let text: String = events.filter_map(content).collect();
    let tokens = text.split_whitespace().map(|it| it.parse::<u32>().unwrap());
    tokens.eq(0..100)
}

/// Sends a chat after `delay`, and says whether its answer is whole.
async fn ask(node: &Daemon, delay: Duration, body: String) -> bool {
    sleep(delay).await;
    is_whole(open(node, CHAT, &body).await).await
}

/// Sends chats with these prompts, 0.3 s apart. Returns how many answers are whole.
async fn ask_all(node: &Daemon, prompts: &[&str]) -> usize {
    let chats = (0..).zip(prompts).map(|(number, prompt)| {
        let body = chat("m", &format!("{prompt} {number}"));
        ask(node, 3 * TOKEN_GAP * number, body)
    });
    let answers = join_all(chats).await.into_iter();
    answers.filter(|is_whole| *is_whole).count()
}

async fn status(node: &Daemon) -> SystemStatus {
    get(node, "/v1/system/status").await.json().unwrap()
}

async fn is_stalled(node: &Daemon) -> bool {
    let trouble = status(node).await.providers.remove(0).trouble;
    trouble.is_some_and(|trouble| trouble.starts_with("has stalled"))
}

/// A node with only this server, which has listed its models.
async fn solo(server: &Server, more: &str) -> Daemon {
    let node = node(&[server.provider(more)], &[]).await;
    eventually("the models are listed", async || {
        status(&node).await.providers[0].models > 0
    })
    .await;
    node
}

/// Runs `clients`, and checks that the server of `node` is not taken for stalled meanwhile.
async fn without_alarm<T>(node: &Daemon, clients: impl Future<Output = T>) -> T {
    let watch = async {
        loop {
            assert!(!is_stalled(node).await, "a false alarm");
            sleep(SECOND / 2).await;
        }
    };
    tokio::select! {
        result = clients => result,
        () = watch => unreachable!(),
    }
}

#[tokio::test(start_paused = true)]
async fn the_streams_of_a_stalled_engine_are_finished_elsewhere_and_the_mesh_reports_it() {
    let gateway = steady_member("gateway", &[], "agents: false, inference: false").await;
    let (hangs, works) = (Server::start(16).await, Server::start(16).await);
    let worker = async |name, server: &Server| {
        let (seed, provider) = (gateway.url(), server.provider("parallel: 16"));
        let spec =
            format!("mesh: {{enabled: true, {STEADY}, seeds: [{seed}]}}\nproviders: [{provider}]");
        Daemon::start(settings(name, &spec, &[])).await.unwrap()
    };
    let (ana, bob) = (worker("ana", &hangs).await, worker("bob", &works).await);
    settle(&[&gateway, &ana, &bob]).await;
    let is_reported = async || {
        let mesh = status(&gateway).await.mesh.unwrap();
        let mut problems = problems(&mesh).into_iter();
        problems.any(|problem| problem.text.starts_with("ana/p: has stalled: model \"m\""))
    };
    let stall = async {
        sleep(4 * SECOND).await;
        hangs.engine.block();
        let (before, start) = (works.streams(), Instant::now());
        assert!(hangs.streams() >= 2);
        within(15 * SECOND, "its streams go on elsewhere", async || {
            works.streams() == before + hangs.streams()
        })
        .await;
        assert!(start.elapsed() >= 9 * SECOND, "the probe gets its time");
    };
    let (whole, ()) = tokio::join!(ask_all(&gateway, &["write"; 6]), stall);
    assert_eq!(whole, 6);
    assert_eq!((hangs.probes(), works.probes()), (1, 0));

    eventually("the gateway reports the stall", is_reported).await;
    let before = hangs.streams();
    assert_eq!(ask_all(&gateway, &["write again"; 4]).await, 4);
    assert_eq!(hangs.streams(), before);
    throughout(SILENCE, "it stays reported without requests", is_reported).await;
    hangs.engine.unblock();
    within(3 * SECOND, "it recovers", async || !is_stalled(&ana).await).await;
    eventually("the gateway knows that", async || !is_reported().await).await;
}

#[tokio::test(start_paused = true)]
async fn a_full_server_has_stalled_if_three_streams_stop_together() {
    let server = Server::start(3).await;
    let node = solo(&server, "").await;
    let stall = async {
        sleep(4 * SECOND).await;
        server.engine.block();
        within(15 * SECOND, "it is found", async || is_stalled(&node).await).await;
        sleep(SILENCE).await;
        server.engine.unblock();
    };
    let (whole, ()) = tokio::join!(ask_all(&node, &["write"; 3]), stall);
    // No other server could have finished them, so they have waited.
    assert_eq!((whole, server.streams()), (3, 3));
}

#[tokio::test(start_paused = true)]
async fn the_only_server_is_given_up_two_minutes_after_its_stall() {
    let server = Server::start(4).await;
    let node = solo(&server, "parallel: 4").await;
    let stall = async {
        sleep(4 * SECOND).await;
        server.engine.block();
        Instant::now()
    };
    let (whole, start) = tokio::join!(ask_all(&node, &["write"]), stall);
    assert_eq!(whole, 0);
    // The search for another server takes half a minute.
    assert!(
        (160..170).contains(&start.elapsed().as_secs()),
        "{:?}",
        start.elapsed()
    );
    let answer = post(&node, CHAT, &chat("m", "write")).await;
    assert_eq!(answer.status, 503);
    assert!(String::from_utf8_lossy(&answer.body).contains("p has stalled"));
}

#[tokio::test(start_paused = true)]
async fn requests_that_arrive_during_a_stall_do_not_hide_it() {
    let server = Server::start(64).await;
    let node = solo(&server, "parallel: 64").await;
    let stall = async {
        sleep(4 * SECOND).await;
        server.engine.block();
        within(15 * SECOND, "it is found", async || is_stalled(&node).await).await;
    };
    let long = chat("m", &"write ".repeat(10_000));
    let later = (6..16).map(|second| ask(&node, second * SECOND, long.clone()));
    tokio::select! {
        _ = async { tokio::join!(ask_all(&node, &["write"; 2]), join_all(later)) } => unreachable!(),
        () = stall => {}
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_is_silent_while_the_engine_works_is_no_stall() {
    let server = Server::start(4).await;
    let node = solo(&server, "parallel: 4").await;
    let whole = without_alarm(&node, ask_all(&node, &["buffer"; 3])).await;
    assert_eq!((whole, server.streams()), (3, 3));
    assert_eq!(server.probes(), 2, "after 5 s, and 30 s later");
}

#[tokio::test(start_paused = true)]
async fn a_server_whose_only_slot_is_busy_gets_no_probe() {
    for setting in ["parallel: 1", ""] {
        let server = Server::start(1).await;
        let node = solo(&server, setting).await;
        let whole = without_alarm(&node, ask_all(&node, &["buffer", "write"])).await;
        assert_eq!((whole, server.probes()), (2, 0), "{setting}");
    }
}

#[tokio::test(start_paused = true)]
async fn equal_requests_that_fill_a_server_may_fall_silent_together() {
    let server = Server::start(4).await;
    let node = solo(&server, "parallel: 4").await;
    let chats = [(); 4].map(|()| ask(&node, Duration::ZERO, chat("m", "buffer")));
    assert_eq!(without_alarm(&node, join_all(chats)).await, [true; 4]);
    assert_eq!(server.streams(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_long_prompt_or_a_load_that_blocks_the_engine_is_no_stall() {
    for blocking in [chat("m", &"read ".repeat(2_000)), chat("other", "load")] {
        let server = Server::start(8).await;
        let node = solo(&server, "parallel: 8").await;
        let clients = async {
            tokio::join!(
                ask_all(&node, &["write"; 3]),
                ask(&node, 4 * SECOND, blocking)
            )
        };
        assert_eq!(without_alarm(&node, clients).await, (3, true));
        assert_eq!(server.streams(), 4);
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_request_may_wait_for_its_model() {
    let server = Server::start(8).await;
    let node = solo(&server, "parallel: 8").await;
    let whole = without_alarm(&node, ask_all(&node, &["load"])).await;
    assert_eq!((whole, server.probes()), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_server_that_waits_for_a_slow_client_has_not_stalled() {
    let server = Server::start(8).await;
    let node = solo(&server, "parallel: 8").await;
    let slow = async {
        let unread = open(&node, CHAT, &chat("m", "flood")).await;
        sleep(SILENCE / 2).await;
        assert_eq!(*server.engine.obstacles.borrow(), 1, "the engine waits");
        is_whole(unread).await
    };
    let clients = async { tokio::join!(ask_all(&node, &["write"; 3]), slow) };
    assert_eq!(without_alarm(&node, clients).await, (3, true));
    assert_eq!(server.probes(), 0);
}
