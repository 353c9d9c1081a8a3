//! How many requests a model server gets at once if no setting says it: what it reports, or what the node has counted.

use crate::models::stalls::{solo, worker};
use crate::support::chats::{ask, ask_all, chat};
use crate::support::provider_node::node;
use crate::support::{CHAT, Reports, TestNode, bearer, post, post_with, settle, steady_member};
use astromeshd::Daemon;
use futures_util::future::join_all;
use lab::servers::engine::{Kind, Server};
use maia::key::{Key, Keys, Scope};
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

/// The slots that a node publishes for its first server, and whether they are known.
async fn published_slots(node: &Daemon) -> (Option<usize>, Option<bool>) {
    let own = node.own_servers().await;
    (own.models[0].parallel, own.models[0].slots_known)
}

/// A node with one server, and tokens for its clients.
struct SharedNode(Daemon, Keys);

impl SharedNode {
    async fn start(server: &Server) -> Self {
        let keys = Keys::from(Key::generate());
        let node = TestNode::new("solo")
            .provider(&server.provider("p", ""))
            .key(&keys.expose())
            .default_stop_delay()
            .start()
            .await;
        sleep(2 * SECOND).await;
        Self(node, keys)
    }

    /// Sends a chat of a client after `delay`. Returns how many whole seconds its answer takes.
    async fn ask(&self, client: &str, delay: Duration, prompt: &str) -> u64 {
        self.ask_model("m", client, delay, prompt).await
    }

    async fn ask_model(&self, model: &str, client: &str, delay: Duration, prompt: &str) -> u64 {
        sleep(delay).await;
        let token = self.1.sign_token(client, [Scope::Models]).unwrap();
        let (headers, start) = (bearer(&token), Instant::now());
        let body = chat(model, prompt).to_string();
        let answer = post_with(&self.0.url(), CHAT, &body, headers).await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
        start.elapsed().as_secs()
    }
}

#[tokio::test(start_paused = true)]
async fn the_only_ollama_of_one_client_loads_each_model_once() {
    let server = Server::start(Kind::Ollama, 1).await;
    let node = solo(&server, "").await;
    let models = [("m", Duration::ZERO), ("other", SECOND / 2)];
    let requests = models.iter().flat_map(|it| [it; 6]);
    let answers = requests.map(|(model, delay)| ask(&node, *delay, chat(model, "greet")));
    assert_eq!(join_all(answers).await, [true; 12]);
    assert_eq!(server.engine.loads(), 2);
}

#[tokio::test(start_paused = true)]
async fn ollama_keeps_a_model_without_keep_alive_while_requests_wait() {
    let server = Server::start(Kind::Ollama, 1).await;
    let node = solo(&server, "").await;
    let mut body = chat("m", "greet");
    body["keep_alive"] = 0.into();
    let answers = [(); 8].map(|()| ask(&node, Duration::ZERO, body.clone()));
    assert_eq!(join_all(answers).await, [true; 8]);
    assert_eq!(server.engine.loads(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_question_runs_beside_a_long_answer_if_ollama_has_parallel_slots() {
    for second_client in ["ana", "bob"] {
        let server = Server::start(Kind::Ollama, 4).await;
        let node = SharedNode::start(&server).await;
        let long = node.ask("ana", Duration::ZERO, "write");
        let questions = async {
            let first = node.ask(second_client, 3 * SECOND, "greet").await;
            (first, node.ask(second_client, SECOND, "greet").await)
        };
        let (_, (first, second)) = tokio::join!(long, questions);
        assert!(
            first <= 1 && second == 0,
            "{second_client}: {first} and {second} s"
        );
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn several_clients_share_the_slot_of_ollama_fairly_and_one_alone_is_not_held_back() {
    let server = Server::start(Kind::Ollama, 1).await;
    let node = SharedNode::start(&server).await;
    node.ask("bob", Duration::ZERO, "greet").await;
    let script = || join_all([(); 8].map(|()| node.ask("ana", Duration::ZERO, "greet")));
    let (_, waited) = tokio::join!(script(), node.ask("bob", SECOND / 10, "greet"));
    assert_eq!((waited, server.engine.queued()), (0, 0));
    sleep(600 * SECOND).await;
    script().await;
    assert_eq!(server.engine.queued(), 7);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_mesh_comes_to_use_the_slots_that_ollama_has_and_no_more() {
    for slots in [1, 3, 6] {
        let gateway = steady_member("gateway", &[], "agents: false, inference: false").await;
        let servers = [
            Server::start(Kind::Ollama, slots).await,
            Server::start(Kind::Ollama, slots).await,
        ];
        let ana = worker("ana", &gateway, &servers[0], "").await;
        let bob = worker("bob", &gateway, &servers[1], "").await;
        settle(&[&gateway, &ana, &bob]).await;
        let prompts = vec!["write"; 4 * slots + 8];
        assert_eq!(ask_all(&gateway, &prompts).await, prompts.len());
        for (server, node) in servers.iter().zip([&ana, &bob]) {
            assert_eq!(server.engine.most_running(), slots);
            assert_eq!(published_slots(node).await, (Some(slots), Some(true)));
            let queued = server.engine.queued();
            assert!(
                queued <= 2,
                "{queued} requests have waited in a server with {slots} slots"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_slots_that_a_server_reports_hold() {
    for kind in [
        Kind::LlamaCpp,
        Kind::LlamaRouter,
        Kind::LmStudio,
        Kind::Sglang,
    ] {
        let servers = [Server::start(kind, 2).await, Server::start(kind, 2).await];
        let providers = [servers[0].provider("a", ""), servers[1].provider("b", "")];
        let node = node(&providers, &[]).await;
        sleep(2 * SECOND).await;
        assert_eq!(
            published_slots(&node).await,
            (Some(2), Some(true)),
            "{kind:?}"
        );
        assert_eq!(ask_all(&node, &["write"; 6]).await, 6);
        for server in &servers {
            assert_eq!(
                (server.engine.most_running(), server.engine.queued()),
                (2, 0),
                "{kind:?}"
            );
            let mut paths = server.http.requests().into_iter().map(|it| it.path);
            assert!(
                !paths.any(|path| path.contains("other")),
                "a question must load no model"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn two_clients_with_a_model_each_make_ollama_load_each_once() {
    let server = Server::start(Kind::Ollama, 1).await;
    let node = SharedNode::start(&server).await;
    let script = |model, client, delay| {
        join_all([(); 10].map(|()| node.ask_model(model, client, delay, "greet")))
    };
    tokio::join!(
        script("m", "ana", Duration::ZERO),
        script("other", "bob", SECOND / 2)
    );
    assert_eq!(server.engine.loads(), 2);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn tool_calls_use_the_slots_of_ollama_and_keep_late_binding_if_it_has_one() {
    for (slots, lengths) in [(4, 1), (4, 5), (1, 1), (1, 5)] {
        let servers = [
            Server::start(Kind::Ollama, slots).await,
            Server::start(Kind::Ollama, slots).await,
        ];
        servers.iter().for_each(|server| server.engine.preload());
        let node = node(
            &[servers[0].provider("a", ""), servers[1].provider("b", "")],
            &[],
        )
        .await;
        sleep(2 * SECOND).await;
        let agent = async |agent: u32| {
            for step in 0..6 {
                let mut body = chat("m", &format!("{agent} {step}"));
                body["tools"] = json!([{"type": "function", "function": {"name": "f"}}]);
                body["test"] =
                    json!({"seconds": 2.3 * f64::from(1 + (agent + 3 * step) % lengths)});
                assert_eq!(post(&node, CHAT, &body.to_string()).await.status, 200);
            }
        };
        let queued = || servers.each_ref().map(|server| server.engine.queued());
        join_all((0..8).map(&agent)).await;
        let queued_in_trial = queued();
        join_all((8..16).map(&agent)).await;
        assert_eq!(
            queued(),
            queued_in_trial,
            "{slots} slots, {lengths} lengths"
        );
        assert_eq!(
            servers
                .each_ref()
                .map(|server| server.engine.most_running()),
            [slots; 2]
        );
        assert_eq!(published_slots(&node).await.0, Some(slots));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_slots_of_a_restarted_server_are_used_after_half_a_minute() {
    for kind in [Kind::LlamaCpp, Kind::Ollama] {
        let server = Server::start(kind, 1).await;
        let node = SharedNode::start(&server).await;
        let round = || {
            join_all(["ana", "bob", "cem"].map(|client| node.ask(client, Duration::ZERO, "write")))
        };
        // By then, the trials for a further slot of Ollama are minutes apart.
        for _ in 0..4 {
            round().await;
        }
        sleep(2 * SECOND).await;
        server.engine.restart_with(3);
        sleep(30 * SECOND).await;
        round().await;
        assert_eq!(server.engine.most_running(), 3, "{kind:?}");
    }
}
